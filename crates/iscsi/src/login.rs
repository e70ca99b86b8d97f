//! The login of one connection. Without a secret, one learns only where a target is, and only under an allowed name.

use crate::chap::{Challenge, Chap, Credentials};
use crate::pdu::{DATA_LEN_MAX, Digests, Header, LOGIN_DATA_LEN_MAX, Pdu, Sequence, opcode};
use crate::text::{self, hex, number, put};
use bytes::{Bytes, BytesMut};
use std::net::SocketAddr;

pub use crate::chap::response as chap_response;

/// All portals form one group, so a session is the same wherever it is redirected to.
pub const PORTAL_GROUP: u16 = 1;
/// Longest iSCSI name in bytes.
const NAME_LEN_MAX: usize = 223;
/// Longest list of keys, which may span several requests, in bytes.
const TEXT_LEN_MAX: usize = 32 << 10;
const BURST_LEN_MAX: u32 = 4 << 20;

const TRANSIT: u8 = 0x80;
const CONTINUE: u8 = 0x40;
const SECURITY: u8 = 0;
const OPERATIONAL: u8 = 1;
const FULL_FEATURE: u8 = 3;

/// Status class and detail.
pub mod status {
    pub const MOVED_TEMPORARILY: [u8; 2] = [1, 1];
    pub const INITIATOR_ERROR: [u8; 2] = [2, 0];
    pub const AUTHENTICATION_FAILED: [u8; 2] = [2, 1];
    pub const NOT_FOUND: [u8; 2] = [2, 3];
    pub const UNSUPPORTED_VERSION: [u8; 2] = [2, 5];
    pub const MISSING_PARAMETER: [u8; 2] = [2, 7];
    pub const NO_SUCH_SESSION: [u8; 2] = [2, 0x0a];
    pub const UNAVAILABLE: [u8; 2] = [3, 1];
}

/// Where a target is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    Here,
    There(SocketAddr),
    /// It is between two owners.
    Unavailable,
    /// It does not exist, or not for this initiator.
    NotFound,
}

/// What a portal knows. Names are in lower case.
pub trait Directory {
    fn credentials(&self, initiator: &str) -> Option<Credentials>;

    fn route(&self, initiator: &str, target: &str) -> Route;

    /// The targets that an initiator may use.
    fn targets(&self, initiator: &str) -> Vec<String>;

    fn portals(&self) -> Vec<SocketAddr>;
}

/// What a login has agreed on. Data beyond the immediate one always waits for an R2T.
#[derive(Clone, Debug)]
pub struct Agreed {
    pub initiator: String,
    /// The initiator's id of the session.
    pub isid: [u8; 6],
    /// `None` for discovery.
    pub target: Option<String>,
    pub digests: Digests,
    /// Longest data segment that the initiator takes, in bytes.
    pub data_max: usize,
    pub burst_max: usize,
    pub sequence: Sequence,
}

impl Default for Agreed {
    fn default() -> Agreed {
        Agreed {
            initiator: String::new(),
            isid: [0; 6],
            target: None,
            digests: Digests::default(),
            data_max: LOGIN_DATA_LEN_MAX,
            burst_max: 256 << 10,
            sequence: Sequence::default(),
        }
    }
}

impl Agreed {
    /// The name of the initiator's port, to which registrations belong.
    pub fn port(&self) -> String {
        format!("{},i,{}", self.initiator, hex(&self.isid))
    }

    /// Returns the answer to a key, unless it needs none.
    fn negotiate(&mut self, key: &str, value: &str) -> Result<Option<String>, Refusal> {
        let len = || {
            let len = number(value).filter(|len| (512..1 << 24).contains(len));
            len.ok_or(Refusal(status::INITIATOR_ERROR, "it offers an invalid length"))
        };
        let answer = match key {
            "InitiatorName" | "InitiatorAlias" | "TargetName" | "SessionType" | "AuthMethod" => {
                return Ok(None);
            }
            _ if key.starts_with("CHAP_") => return Ok(None),
            "MaxRecvDataSegmentLength" => {
                self.data_max = len()? as usize;
                return Ok(None);
            }
            "HeaderDigest" | "DataDigest" => {
                let choice = value.split(',').find(|it| matches!(*it, "None" | "CRC32C")).unwrap_or("Reject");
                let Digests { header, data } = &mut self.digests;
                *(if key == "DataDigest" { data } else { header }) = choice == "CRC32C";
                choice
            }
            "MaxBurstLength" => {
                self.burst_max = len()?.min(BURST_LEN_MAX) as usize;
                return Ok(Some(self.burst_max.to_string()));
            }
            "FirstBurstLength" => return Ok(Some(len()?.min(DATA_LEN_MAX as u32).to_string())),
            "ImmediateData" | "DefaultTime2Wait" => value,
            "InitialR2T" | "DataPDUInOrder" | "DataSequenceInOrder" => "Yes",
            "IFMarker" | "OFMarker" | "RDMAExtensions" => "No",
            "MaxConnections" | "MaxOutstandingR2T" | "iSCSIProtocolLevel" => "1",
            "ErrorRecoveryLevel" | "DefaultTime2Retain" => "0",
            "TaskReporting" => "RFC3720",
            _ => "NotUnderstood",
        };
        Ok(Some(answer.to_owned()))
    }
}

/// What follows a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Another request.
    More,
    /// The session that [`Login::agreed`] describes.
    Done,
    /// The end of the connection.
    Redirected,
    /// The same, for this reason.
    Refused(&'static str),
}

struct Refusal([u8; 2], &'static str);

pub struct Login {
    pub agreed: Agreed,
    challenge: Challenge,
    chap: Chap,
    /// `None` before the first request.
    stage: Option<u8>,
    /// Keys of requests that are continued.
    text: BytesMut,
    has_declared: bool,
}

impl Login {
    /// `challenge` must be random.
    pub fn new(challenge: Challenge) -> Login {
        let (agreed, text) = Default::default();
        Login { agreed, challenge, chap: Chap::Method, stage: None, text, has_declared: false }
    }

    pub fn receive(&mut self, request: &Pdu, directory: &impl Directory) -> (Pdu, Step) {
        let mut header =
            Header::new(opcode::LOGIN_RESPONSE, 0, request.header.task_tag()).with_lun_of(&request.header);
        let mut out = BytesMut::new();
        let step = match self.answer(request, directory, &mut header, &mut out) {
            Ok(step) => step,
            Err(Refusal(status, why)) => {
                header.0[36..38].copy_from_slice(&status);
                out.clear();
                Step::Refused(why)
            }
        };
        (self.agreed.sequence.status(header, out.freeze()), step)
    }

    fn answer(
        &mut self,
        request: &Pdu,
        directory: &impl Directory,
        header: &mut Header,
        out: &mut BytesMut,
    ) -> Result<Step, Refusal> {
        let (flags, stage) = (request.header.flags(), self.check(&request.header)?);
        header.0[1] = stage << 2;
        if self.text.len() + request.data.len() > TEXT_LEN_MAX {
            return Err(Refusal(status::INITIATOR_ERROR, "its keys are too long"));
        }
        self.text.extend_from_slice(&request.data);
        if flags & CONTINUE != 0 {
            return Ok(Step::More);
        }
        let text = self.text.split().freeze();
        let is_first = self.chap == Chap::Method;
        self.take_keys(&text, directory, out)?;
        let Agreed { initiator, target, .. } = &self.agreed;
        match target.as_ref().map_or(Route::Here, |target| directory.route(initiator, target)) {
            // libiscsi follows a redirect only before CHAP has begun.
            Route::There(portal) if is_first => {
                header.0[36..38].copy_from_slice(&status::MOVED_TEMPORARILY);
                out.clear();
                put(out, "TargetAddress", format_args!("{portal},{PORTAL_GROUP}"));
                return Ok(Step::Redirected);
            }
            _ if self.chap != Chap::Passed => return Ok(Step::More),
            Route::Here => {}
            Route::NotFound => return Err(Refusal(status::NOT_FOUND, "it may use no target of that name")),
            _ => return Err(Refusal(status::UNAVAILABLE, "its target is between two owners")),
        }
        if stage == OPERATIONAL && !std::mem::replace(&mut self.has_declared, true) {
            put(out, "MaxRecvDataSegmentLength", DATA_LEN_MAX);
        }
        if flags & TRANSIT == 0 {
            return Ok(Step::More);
        }
        let next = flags & 3;
        if next <= stage || !matches!(next, OPERATIONAL | FULL_FEATURE) {
            return Err(Refusal(status::INITIATOR_ERROR, "it asks for an invalid stage"));
        }
        self.stage = Some(next);
        header.0[1] |= TRANSIT | next;
        if next == OPERATIONAL {
            return Ok(Step::More);
        }
        // The handle only has to differ from zero: no second connection can name it.
        header.0[14..16].copy_from_slice(&[self.challenge[0], self.challenge[1] | 1]);
        Ok(Step::Done)
    }

    /// Returns the stage of a request.
    fn check(&mut self, header: &Header) -> Result<u8, Refusal> {
        if header.opcode() != opcode::LOGIN {
            return Err(Refusal(status::INITIATOR_ERROR, "it sent something other than a login request"));
        }
        if self.stage.is_none() {
            self.agreed.sequence = Sequence::new(header);
            self.agreed.isid.copy_from_slice(&header.0[8..14]);
        }
        if header.0[3] > 0 {
            return Err(Refusal(status::UNSUPPORTED_VERSION, "it needs a newer version of iSCSI"));
        }
        if header.0[14..16] != [0, 0] {
            return Err(Refusal(status::NO_SUCH_SESSION, "it adds a connection to a session"));
        }
        let stage = header.flags() >> 2 & 3;
        match *self.stage.get_or_insert(SECURITY) {
            expected if expected == stage => Ok(stage),
            SECURITY => Err(Refusal(status::AUTHENTICATION_FAILED, "it does not offer CHAP")),
            _ => Err(Refusal(status::INITIATOR_ERROR, "it is in another stage")),
        }
    }

    fn take_keys(
        &mut self,
        text: &Bytes,
        directory: &impl Directory,
        out: &mut BytesMut,
    ) -> Result<(), Refusal> {
        let pairs = text::pairs(text).ok_or(Refusal(status::INITIATOR_ERROR, "its keys are malformed"))?;
        let value_of = |wanted: &str| pairs.iter().find(|(key, _)| *key == wanted).map(|(_, value)| *value);
        if self.chap == Chap::Method {
            let name = |key| {
                let name = value_of(key).filter(|name| (1..=NAME_LEN_MAX).contains(&name.len()));
                name.map(str::to_lowercase).ok_or(Refusal(status::MISSING_PARAMETER, "it lacks a name"))
            };
            self.agreed.initiator = name("InitiatorName")?;
            if value_of("SessionType") != Some("Discovery") {
                self.agreed.target = Some(name("TargetName")?);
                put(out, "TargetPortalGroupTag", PORTAL_GROUP);
            }
        }
        let who = (self.agreed.initiator.as_str(), directory.credentials(&self.agreed.initiator));
        let stepped = self.chap.step(value_of, who, &self.challenge, out);
        self.chap = stepped.map_err(|why| Refusal(status::AUTHENTICATION_FAILED, why))?;
        for (key, value) in &pairs {
            if let Some(answer) = self.agreed.negotiate(key, value)? {
                put(out, key, answer);
            }
        }
        if out.len() > LOGIN_DATA_LEN_MAX / 2 {
            return Err(Refusal(status::INITIATOR_ERROR, "it has too many keys"));
        }
        Ok(())
    }
}
