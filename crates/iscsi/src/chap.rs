//! CHAP with MD5, which is the one algorithm that all initiators have.

use crate::text::{binary, hex, number, put};
use bytes::BytesMut;

/// The name under which the target answers a challenge. Initiators may use it too, instead of their own.
const NAME: &str = "cairn";
const MD5: &str = "5";

/// The secrets of an initiator.
#[derive(Clone)]
pub struct Credentials {
    pub secret: String,
    /// What the target proves to know, if the initiator asks.
    pub target_secret: String,
}

/// An identifier, and then the challenge itself.
pub type Challenge = [u8; 17];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Chap {
    Method,
    Algorithm,
    Response,
    Passed,
}

pub fn response(id: u8, secret: &str, challenge: &[u8]) -> [u8; 16] {
    md5::compute([&[id], secret.as_bytes(), challenge].concat()).0
}

impl Chap {
    /// Takes the next step with the keys of a request. An unknown initiator gets a challenge like any other.
    pub fn step<'a>(
        self,
        value_of: impl Fn(&str) -> Option<&'a str>,
        (initiator, credentials): (&str, Option<Credentials>),
        [id, challenge @ ..]: &Challenge,
        out: &mut BytesMut,
    ) -> Result<Chap, &'static str> {
        let offers = |key, choice| value_of(key).is_some_and(|list| list.split(',').any(|it| it == choice));
        match self {
            Chap::Method if offers("AuthMethod", "CHAP") => {
                put(out, "AuthMethod", "CHAP");
                Ok(Chap::Algorithm)
            }
            Chap::Method => Err("it does not offer CHAP"),
            Chap::Algorithm if offers("CHAP_A", MD5) => {
                put(out, "CHAP_A", MD5);
                put(out, "CHAP_I", id);
                put(out, "CHAP_C", hex(challenge));
                Ok(Chap::Response)
            }
            Chap::Algorithm => Err("it does not offer CHAP with MD5"),
            Chap::Response => {
                let credentials = credentials.ok_or("no target allows this initiator")?;
                if !value_of("CHAP_N")
                    .is_some_and(|name| name == NAME || name.eq_ignore_ascii_case(initiator))
                {
                    return Err("its CHAP name is neither 'cairn' nor its own name");
                }
                // Each attempt has a new challenge, so the time of this comparison tells nothing.
                let expected = response(*id, &credentials.secret, challenge);
                if value_of("CHAP_R").and_then(binary).is_none_or(|given| given != expected) {
                    return Err("its CHAP secret is wrong");
                }
                if let Some(theirs) = value_of("CHAP_C") {
                    let id = value_of("CHAP_I").and_then(number).and_then(|id| u8::try_from(id).ok());
                    let theirs = binary(theirs).filter(|theirs| theirs != challenge);
                    let (id, theirs) = id.zip(theirs).ok_or("its own challenge is malformed or reflected")?;
                    put(out, "CHAP_N", NAME);
                    put(out, "CHAP_R", hex(&response(id, &credentials.target_secret, &theirs)));
                }
                Ok(Chap::Passed)
            }
            Chap::Passed => Ok(self),
        }
    }
}
