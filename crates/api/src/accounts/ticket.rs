//! Tickets: what a browser shows after its user has signed in. They are valid at every machine, because they are signed
//! with a key of the cluster. The monitors remember only those that have ended early.

use aws_lc_rs::hmac;
pub use cairn_mon_api::users::SIGN_IN_VALID_MS as VALID_MS;
use cairn_types::Timestamp;
use data_encoding::HEXLOWER;

/// By how much the clock of another machine may be ahead.
const CLOCK_AHEAD_MS: u64 = 300_000;

/// What a ticket says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// The user who has signed in.
    pub user: String,
    /// The generation of the user's sessions then. A later one ends the ticket.
    pub generation: u64,
    /// Time at which the user signed in.
    pub since: Timestamp,
}

impl Ticket {
    fn text(&self) -> String {
        format!("{}:{}:{}", self.user, self.generation, self.since.0)
    }

    /// Returns the signed text for a cookie.
    pub fn sign(&self, key: &str) -> String {
        let text = self.text();
        let tag = hmac::sign(&hmac_key(key), text.as_bytes());
        format!("{text}:{}", HEXLOWER.encode(tag.as_ref()))
    }

    /// Reads a ticket. `None` if it was not signed with this key, or is not valid now.
    pub fn read(text: &str, key: &str, now: Timestamp) -> Option<Ticket> {
        let (signed, tag) = text.rsplit_once(':')?;
        hmac::verify(&hmac_key(key), signed.as_bytes(), &HEXLOWER.decode(tag.as_bytes()).ok()?).ok()?;
        let mut parts = signed.split(':');
        let (user, generation, since) = (parts.next()?, parts.next()?, parts.next()?);
        let ticket = Ticket {
            user: user.to_owned(),
            generation: generation.parse().ok()?,
            since: Timestamp(since.parse().ok()?),
        };
        let is_current = ticket.since.0 <= now.0 + CLOCK_AHEAD_MS && now.since_ms(ticket.since) < VALID_MS;
        is_current.then_some(ticket)
    }
}

fn hmac_key(key: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_valid_as_it_was_signed_and_for_a_day() {
        let since = Timestamp(1_800_000_000_000);
        let ticket = Ticket { user: "anna".to_owned(), generation: 7, since };
        let signed = ticket.sign("key");
        let read =
            |text: &str, key, ms: i64| Ticket::read(text, key, Timestamp(since.0.saturating_add_signed(ms)));
        assert_eq!(read(&signed, "key", 0), Some(ticket.clone()));
        assert_eq!(read(&signed, "key", VALID_MS as i64 - 1), Some(ticket.clone()));
        assert_eq!(read(&signed, "key", VALID_MS as i64), None);
        // The clock of the machine that is asked is behind.
        assert_eq!(read(&signed, "key", -60_000), Some(ticket));
        assert_eq!(read(&signed, "key", -600_000), None);
        assert_eq!(read(&signed, "other", 0), None);
        for changed in [signed.replace("anna", "ben"), signed.replace(":7:", ":8:"), signed[..20].to_owned()]
        {
            assert_eq!(read(&changed, "key", 0), None, "{changed}");
        }
    }
}
