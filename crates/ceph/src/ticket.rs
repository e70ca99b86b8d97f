//! Tickets, with which a client shows an OSD or mgr that the monitors know it.
//!
//! Clients cannot read them, so they have cairn's own form. Each period of time has a key for each service, and a daemon
//! gets only those around the present. So tickets expire, and a removed daemon soon cannot forge any.

use crate::cephx::{Entropy, derive, encrypt, write_key};
use crate::frame::gcm;
use crate::{Client, Fault, encode, list};
use aws_lc_rs::aead::{Aad, NONCE_LEN, Nonce};
use cairn_mon_api::ceph::{Key, Service, TicketKeys};
use cairn_types::{HostName, KeyHash, SessionId, Timestamp};
use cairn_wire::ceph::{Malformed, Reader, Writer};

/// Length of a period, and the time for which a client uses a ticket. It asks for the next after three quarters.
const PERIOD_S: u32 = 12 * 3_600;
/// The same time for the ticket of the monitors, which nobody checks: on each connection a client proves its own key.
const AUTH_VALIDITY_S: u32 = 366 * 86_400;

// Ceph's numbers for services. They are bits of a set. Linux wants a ticket also for a file system that does not exist.
pub(crate) const MON: u32 = 1;
const MDS: u32 = 2;
const OSD: u32 = 4;
const MGR: u32 = 16;
const AUTH: u32 = 32;

pub(crate) fn number(service: Service) -> u32 {
    match service {
        Service::Osd => OSD,
        Service::Mgr => MGR,
    }
}

fn period(now: Timestamp) -> u64 {
    now.0 / 1_000 / u64::from(PERIOD_S)
}

fn key(secret: &Key, service: u32, period: u64) -> Key {
    Key(derive(&secret.0, &format!("tickets of service {service} in period {period}")))
}

/// Returns the keys that a daemon accepts now. They allow for monitors whose clocks differ by a period.
pub fn keys(secret: &Key, service: Service, now: Timestamp) -> TicketKeys {
    let periods = period(now).saturating_sub(2)..=period(now) + 1;
    periods.map(|period| (period, key(secret, number(service), period))).collect()
}

/// What a monitor needs to make tickets, once.
pub struct Grant<'a> {
    /// The cluster's secret.
    pub secret: Key,
    /// The client that gets them.
    pub client: &'a Client,
    /// The monitor's time.
    pub now: Timestamp,
    /// The source of session keys and nonces.
    pub entropy: Entropy,
}

impl Grant<'_> {
    fn session_key(&self, service: u32) -> Key {
        Key(derive(&self.entropy, &format!("session key {service}")))
    }

    fn seal(&self, service: u32) -> Vec<u8> {
        let Client { name, key: hash, session, host } = self.client;
        let mut text = encode(|out| {
            out.put(&self.session_key(service).0).string(&name.to_string()).put(&hash.0).u64(session.0);
            out.string(host.as_ref().map_or("", HostName::as_str));
        })
        .to_vec();
        let nonce = derive(&self.entropy, &format!("nonce {service}"));
        gcm(&key(&self.secret, service, period(self.now)).0)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut text)
            .expect("a short text");
        [&nonce[..], &text].concat()
    }

    fn write(&self, out: &mut Writer, services: u32, id: u64, validity_s: u32, under: &Key) {
        let services = [MON, MDS, OSD, MGR, AUTH].into_iter().filter(|service| services & service != 0);
        list(out.u8(1), services, |out, service| {
            let for_client = encrypt(under, |out| {
                write_key(out.u8(1), &self.session_key(service));
                out.u32(validity_s).u32(0);
            });
            let ticket = encode(|out| _ = out.u8(1).u64(id).bytes(&self.seal(service)));
            out.u32(service).u8(1).bytes(&for_client).u8(0).bytes(&ticket);
        });
    }

    /// Writes the ticket of the monitors for the owner of `key`, and returns its session key. Its id is the set of
    /// `services` that the client uses. It shows that on its next connection, and so gets all those tickets anew.
    pub(crate) fn write_auth(&self, out: &mut Writer, services: u32, key: &Key) -> Key {
        self.write(out, AUTH, services.into(), AUTH_VALIDITY_S, key);
        self.session_key(AUTH)
    }

    /// Writes other tickets for the owner of that session key. Linux fails if it gets one that it has no use for.
    pub(crate) fn write_services(&self, out: &mut Writer, services: u32, session_key: &Key) {
        self.write(out, services & !AUTH, period(self.now), PERIOD_S, session_key);
    }
}

/// Reads a ticket. Returns its client, and the session key that the client must show to have.
pub(crate) fn open(from: &mut Reader<'_>, keys: &TicketKeys) -> Result<(Client, Key), Fault> {
    let (_version, period, sealed) = (from.u8()?, from.u64()?, from.bytes()?);
    let (key, (nonce, text)) =
        keys.get(&period).zip(sealed.split_first_chunk::<NONCE_LEN>()).ok_or(Fault::Denied)?;
    let mut text = text.to_vec();
    let plain = gcm(&key.0).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut text);
    let mut plain = Reader::new(plain.map_err(|_| Fault::Denied)?);
    let session_key = Key(plain.take(16)?.try_into().map_err(|_| Malformed)?);
    let client = Client {
        name: plain.string()?.parse().map_err(|_| Malformed)?,
        key: KeyHash(plain.take(32)?.try_into().map_err(|_| Malformed)?),
        session: SessionId(plain.u64()?),
        host: plain.string()?.parse().ok(),
    };
    Ok((client, session_key))
}
