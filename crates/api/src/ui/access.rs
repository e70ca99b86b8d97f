//! Who may see the page: only who has the link that the command has printed.
//!
//! Other users of this machine reach its port, and so does every page that its browser shows. They have
//! neither the link nor the cookie that it leaves, and a name of theirs that leads to 127.0.0.1 is rejected.

use axum::http::{HeaderValue, StatusCode};
use std::fmt::Write;

/// Names by which this machine may be asked, with any port: a tunnel may have another one.
const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Whether a request is admitted.
#[derive(PartialEq, Debug)]
pub enum Access {
    /// The request may be answered.
    Open,
    /// The link was opened: leave this cookie in the browser, and go on without the key in the address.
    Enter { cookie: HeaderValue },
    /// The request is rejected.
    Denied(StatusCode, &'static str),
}

/// A secret, and the name of the cookie that has it.
pub struct AccessKey {
    /// Cookies do not know ports. With this name, pages of several clusters do not close each other.
    cookie: String,
    key: String,
}

impl AccessKey {
    /// Creates a key for a cluster from random numbers.
    pub fn new(fsid: &str, random: [u64; 4]) -> Self {
        let mut key = String::new();
        for part in random {
            // Writing to a `String` cannot fail.
            let _ = write!(key, "{part:016x}");
        }
        AccessKey { cookie: format!("cairn-{}", &fsid[..8.min(fsid.len())]), key }
    }

    /// Path and query of the link.
    pub fn link(&self) -> String {
        format!("/?key={}", self.key)
    }

    /// Decides on a request with these headers, and what follows the `?` in its address.
    pub(super) fn check(&self, host: Option<&str>, query: Option<&str>, cookies: Option<&str>) -> Access {
        let name = host.map(|host| host.rsplit_once(':').map_or(host, |(name, _)| name));
        if !name.is_some_and(|name| HOSTS.contains(&name)) {
            return Access::Denied(StatusCode::MISDIRECTED_REQUEST, "open the page at 127.0.0.1");
        }
        let given = query.and_then(|query| query.strip_prefix("key="));
        if given.is_some_and(|key| self.is_key(key)) {
            let cookie = format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie, self.key);
            if let Ok(cookie) = HeaderValue::try_from(cookie) {
                return Access::Enter { cookie };
            }
        }
        let mut cookies = cookies.unwrap_or_default().split("; ").filter_map(|pair| pair.split_once('='));
        if cookies.any(|(name, key)| name == self.cookie && self.is_key(key)) {
            Access::Open
        } else {
            Access::Denied(StatusCode::UNAUTHORIZED, "open the link that `cairn ui` has printed")
        }
    }

    /// Compares all of it, so that the time does not tell how much is right.
    fn is_key(&self, given: &str) -> bool {
        let differs = |(a, b): (u8, u8)| a ^ b;
        given.len() == self.key.len()
            && given.bytes().zip(self.key.bytes()).map(differs).fold(0, |all, one| all | one) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access_key() -> AccessKey {
        AccessKey::new("3f2a6c1e-8b1d-4a57-9c0e-5d2f7b8a9c10", [1, 2, 3, 4])
    }

    const HOST: Option<&str> = Some("127.0.0.1:7180");

    fn status(passage: Access) -> u16 {
        match passage {
            Access::Denied(status, _) => status.as_u16(),
            Access::Enter { .. } => 303,
            Access::Open => 200,
        }
    }

    #[test]
    fn the_link_leaves_a_cookie_that_opens_the_rest() {
        let access_key = access_key();
        let link = access_key.link();
        let key = link.strip_prefix("/?").unwrap();
        let Access::Enter { cookie } = access_key.check(HOST, Some(key), None) else { panic!() };
        let cookie = cookie.to_str().unwrap();
        assert!(
            cookie.starts_with("cairn-3f2a6c1e=") && cookie.contains("HttpOnly; SameSite=Strict"),
            "{cookie}"
        );
        let pair = format!("other=1; {}", cookie.split(';').next().unwrap());
        assert_eq!(access_key.check(HOST, None, Some(&pair)), Access::Open);
        assert_eq!(access_key.check(Some("localhost:9000"), None, Some(&pair)), Access::Open);
        // A page under a name of its own that leads to this machine.
        assert_eq!(status(access_key.check(Some("evil.example:7180"), None, Some(&pair))), 421);
        assert_eq!(status(access_key.check(None, None, Some(&pair))), 421);
    }

    #[test]
    fn nobody_else_sees_anything() {
        let access_key = access_key();
        let wrong = format!("key={}", "0".repeat(64));
        for (query, cookies) in [
            (None, None),
            (Some("key="), None),
            (Some(&wrong[..]), Some("cairn-3f2a6c1e=")),
            (None, Some("a; b=c; =;")),
        ] {
            assert_eq!(status(access_key.check(HOST, query, cookies)), 401, "{query:?} {cookies:?}");
        }
    }
}
