//! The handshake at the start of every lane: identities, protocol version and features.
//!
//! These layouts are frozen, because they negotiate the version of everything else. They are written by hand,
//! field by field. New fields are appended; existing receivers skip them.

use crate::lane::{Lane, LaneSet};
use bytes::{Buf, BufMut, BytesMut};
use cairn_types::{Build, EntityName, Fsid, HostName, Level};

/// Oldest protocol version that this code supports.
pub const PROTOCOL_MIN: u32 = 3;
/// Newest protocol version that this code supports. Messages grow by levels, which do not change it.
pub const PROTOCOL_MAX: u32 = 3;
/// Feature bit. In a hello it invites the accepting side to bring shared memory for the client lane, and in a welcome it
/// tells that it has.
pub const SHARED_MEMORY: u64 = 1;

/// Maximum length of the body of a handshake message, in bytes.
pub const HANDSHAKE_BODY_LEN_MAX: usize = 1024;
/// Maximum length of the text in a refusal, in bytes.
pub const REFUSAL_TEXT_LEN_MAX: usize = 512;

const MAGIC: [u8; 8] = *b"cairnnet";
const PRELUDE_LEN: usize = 12;
const SUM_LEN: usize = 4;
const NAME_LEN_MAX: usize = 80;
const HELLO_LEN_MIN: usize = 69;
const WELCOME_LEN_MIN: usize = 37;
const REFUSAL_LEN_MIN: usize = 12;

/// Identity and capabilities of one side of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// Oldest supported protocol version.
    pub version_min: u32,
    /// Newest supported protocol version.
    pub version_max: u32,
    /// Supported feature bits.
    pub features: u64,
    /// Feature bits that the other side must support.
    pub required: u64,
    /// Cluster to which it belongs.
    pub fsid: Fsid,
    /// Name, such as `osd.0`.
    pub name: EntityName,
    /// Larger after every start of the process, so that a peer can detect a restart.
    pub incarnation: u64,
}

/// First message of the connecting side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// Identity and capabilities of the connecting side.
    pub offer: Offer,
    /// Random id of the connection, the same on all of its lanes.
    pub connection: [u8; 16],
    /// Lane that this stream carries.
    pub lane: Lane,
    /// All lanes that the connection will have.
    pub lanes: LaneSet,
    /// Host name of the connecting side, if it sends one. The blocklist can fence a client by it.
    pub host: Option<HostName>,
}

/// The accepting side accepts the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Welcome {
    /// Protocol version of all later messages.
    pub version: u32,
    /// Feature bits that both sides support.
    pub features: u64,
    /// Cluster of the accepting side.
    pub fsid: Fsid,
    /// Name of the accepting side.
    pub name: EntityName,
    /// Incarnation of the accepting side.
    pub incarnation: u64,
}

/// The accepting side rejects the connection and closes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// Reason for the rejection.
    pub code: RefusalCode,
    /// Oldest protocol version of the rejecting side.
    pub version_min: u32,
    /// Newest protocol version of the rejecting side.
    pub version_max: u32,
    /// Explanation in one sentence, at most [`REFUSAL_TEXT_LEN_MAX`] bytes.
    pub text: String,
}

/// Reason for rejecting a connection. Codes unknown to this version are preserved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RefusalCode(pub u16);

impl RefusalCode {
    /// The two sides have no protocol version in common.
    pub const VERSION: RefusalCode = RefusalCode(1);
    /// One side lacks a feature that the other requires.
    pub const FEATURES: RefusalCode = RefusalCode(2);
    /// The two sides belong to different clusters.
    pub const CLUSTER: RefusalCode = RefusalCode(3);
    /// The name differs from that in the certificate.
    pub const IDENTITY: RefusalCode = RefusalCode(4);
    /// The lanes do not form a valid connection.
    pub const LANES: RefusalCode = RefusalCode(5);
    /// Too many handshakes are in progress.
    pub const BUSY: RefusalCode = RefusalCode(6);
    /// The accepting endpoint is closing.
    pub const CLOSING: RefusalCode = RefusalCode(7);
    /// An operator has revoked the certificate.
    pub const REVOKED: RefusalCode = RefusalCode(8);
}

/// Any message of the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Handshake {
    /// Request of the connecting side.
    Hello(Hello),
    /// Acceptance by the accepting side.
    Welcome(Welcome),
    /// Rejection by the accepting side.
    Refusal(Refusal),
}

/// Error from decoding a handshake message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The other side is not a cairn process.
    #[error("the peer does not use cairn's protocol (it sent {found:02x?})")]
    Magic {
        /// First eight bytes received; those that have not arrived are zero.
        found: [u8; 8],
    },
    /// The body is longer than [`HANDSHAKE_BODY_LEN_MAX`].
    #[error("handshake message of {len} bytes: must be at most {HANDSHAKE_BODY_LEN_MAX}")]
    TooLong {
        /// Length in the header, in bytes.
        len: usize,
    },
    /// The message is damaged.
    #[error("damaged handshake message: checksum {found:08x}, expected {expected:08x}")]
    Sum {
        /// Checksum in the message.
        expected: u32,
        /// Checksum of the received bytes.
        found: u32,
    },
    /// A field has an invalid value.
    #[error("invalid {field} in a handshake message")]
    Field { field: &'static str },
}

impl Handshake {
    /// Appends the message to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_with_build(None, out);
    }

    /// Appends the message to `out`. A hello or a welcome also tells the sender's build.
    pub fn encode_with_build(&self, build: Option<&Build>, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(&MAGIC);
        out.put_u8(match self {
            Handshake::Hello(_) => 1,
            Handshake::Welcome(_) => 2,
            Handshake::Refusal(_) => 3,
        });
        out.put_u8(0);
        out.put_u16_le(0);
        match self {
            Handshake::Hello(hello) => {
                hello.put(out);
                if hello.host.is_none() && build.is_some() {
                    out.put_u8(0);
                }
                put_build(build, out);
            }
            Handshake::Welcome(welcome) => {
                welcome.put(out);
                put_build(build, out);
            }
            Handshake::Refusal(refusal) => refusal.put(out),
        }
        let body_len = (out.len() - start - PRELUDE_LEN) as u16; // all fields together are far below 64 KiB
        out[start + 10..start + PRELUDE_LEN].copy_from_slice(&body_len.to_le_bytes());
        let sum = crc32fast::hash(&out[start..]);
        out.put_u32_le(sum);
    }

    /// Removes a message from the front of `buf`, or returns `None` if more bytes are needed.
    pub fn decode(buf: &mut BytesMut) -> Result<Option<Handshake>, HandshakeError> {
        Ok(Handshake::decode_with_build(buf)?.map(|(message, _)| message))
    }

    /// Like [`Handshake::decode`]. Also returns the sender's build, if it tells one.
    pub fn decode_with_build(
        buf: &mut BytesMut,
    ) -> Result<Option<(Handshake, Option<Build>)>, HandshakeError> {
        // Reject other protocols at their first bytes, without waiting for more.
        let known = buf.len().min(MAGIC.len());
        if buf[..known] != MAGIC[..known] {
            let mut found = [0; 8];
            found[..known].copy_from_slice(&buf[..known]);
            return Err(HandshakeError::Magic { found });
        }
        let Some(prelude) = buf.first_chunk::<PRELUDE_LEN>() else {
            return Ok(None);
        };
        let (kind, zero) = (prelude[8], prelude[9]);
        let body_len = usize::from(u16::from_le_bytes([prelude[10], prelude[11]]));
        if body_len > HANDSHAKE_BODY_LEN_MAX {
            return Err(HandshakeError::TooLong { len: body_len });
        }
        let summed_len = PRELUDE_LEN + body_len;
        if buf.len() < summed_len + SUM_LEN {
            return Ok(None);
        }
        let bytes = buf.split_to(summed_len + SUM_LEN);
        let found = crc32fast::hash(&bytes[..summed_len]);
        let expected = (&bytes[summed_len..]).get_u32_le();
        if found != expected {
            return Err(HandshakeError::Sum { expected, found });
        }
        if zero != 0 {
            return Err(HandshakeError::Field { field: "reserved byte" });
        }
        let mut body = &bytes[PRELUDE_LEN..summed_len];
        Ok(Some(match kind {
            1 => (Handshake::Hello(Hello::take(&mut body)?), take_build(body)),
            2 => (Handshake::Welcome(Welcome::take(&mut body)?), take_build(body)),
            3 => (Handshake::Refusal(Refusal::take(body)?), None),
            _ => return Err(HandshakeError::Field { field: "kind" }),
        }))
    }
}

fn put_build(build: Option<&Build>, out: &mut BytesMut) {
    let Some(Build { version, level, role }) = build else { return };
    out.put_u8(level.0);
    for text in [version, role] {
        // Whatever the texts are, the peer must learn the level.
        let text = if Build::is_text(text.as_bytes()) { text } else { "?" };
        out.put_u8(text.len() as u8);
        out.put_slice(text.as_bytes());
    }
}

/// Reads a build. A peer whose build is missing or invalid gets only what every release can read.
fn take_build(body: &[u8]) -> Option<Build> {
    let (&level, mut rest) = body.split_first().filter(|(level, _)| Level(**level) >= Level::FIRST)?;
    let mut text = || {
        let (&len, after) = rest.split_first()?;
        let text;
        (text, rest) = after.split_at_checked(len.into())?;
        Build::is_text(text).then(|| String::from_utf8_lossy(text).into_owned())
    };
    Some(Build { level: Level(level), version: text()?, role: text()? })
}

fn long_enough(body: &[u8], min: usize) -> Result<(), HandshakeError> {
    if body.len() < min { Err(HandshakeError::Field { field: "length" }) } else { Ok(()) }
}

fn put_name(name: &EntityName, out: &mut BytesMut) {
    let text = name.to_string();
    out.put_u8(text.len() as u8); // at most NAME_LEN_MAX, as EntityName ensures
    out.put_slice(text.as_bytes());
}

/// Reads a name. The caller has checked that the length byte exists.
fn take_name(body: &mut &[u8]) -> Result<EntityName, HandshakeError> {
    let bad = HandshakeError::Field { field: "name" };
    let len = usize::from(body.get_u8());
    if len == 0 || len > NAME_LEN_MAX || body.len() < len {
        return Err(bad);
    }
    let (name, rest) = body.split_at(len);
    *body = rest;
    std::str::from_utf8(name).ok().and_then(|text| text.parse().ok()).ok_or(bad)
}

/// Reads the host name. Returns `None` if the field is missing or empty.
fn take_host(body: &mut &[u8]) -> Result<Option<HostName>, HandshakeError> {
    let Some((&len, rest)) = body.split_first() else { return Ok(None) };
    let bad = HandshakeError::Field { field: "host" };
    let (host, rest) = rest.split_at_checked(len.into()).ok_or(bad.clone())?;
    *body = rest;
    if host.is_empty() {
        return Ok(None);
    }
    std::str::from_utf8(host).ok().and_then(|text| text.parse().ok()).map(Some).ok_or(bad)
}

fn take_array<const N: usize>(body: &mut &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    body.copy_to_slice(&mut bytes);
    bytes
}

impl Hello {
    fn put(&self, out: &mut BytesMut) {
        let offer = &self.offer;
        out.put_u32_le(offer.version_min);
        out.put_u32_le(offer.version_max);
        out.put_u64_le(offer.features);
        out.put_u64_le(offer.required);
        out.put_slice(&offer.fsid.0);
        out.put_slice(&self.connection);
        out.put_u8(self.lane.number());
        out.put_u8(self.lanes.bits());
        out.put_u16_le(0);
        out.put_u64_le(offer.incarnation);
        put_name(&offer.name, out);
        if let Some(host) = &self.host {
            out.put_u8(host.as_str().len() as u8); // at most HostName::LEN_MAX
            out.put_slice(host.as_str().as_bytes());
        }
    }

    fn take(body: &mut &[u8]) -> Result<Self, HandshakeError> {
        long_enough(body, HELLO_LEN_MIN)?;
        let (version_min, version_max) = (body.get_u32_le(), body.get_u32_le());
        let (features, required) = (body.get_u64_le(), body.get_u64_le());
        let fsid = Fsid(take_array(body));
        let connection = take_array(body);
        let lane = Lane::from_number(body.get_u8()).ok_or(HandshakeError::Field { field: "lane" })?;
        let lanes = LaneSet::from_bits(body.get_u8())
            .filter(|lanes| lanes.contains(lane))
            .ok_or(HandshakeError::Field { field: "lane set" })?;
        body.advance(2);
        let incarnation = body.get_u64_le();
        let name = take_name(body)?;
        if version_min > version_max {
            return Err(HandshakeError::Field { field: "version range" });
        }
        let host = take_host(body)?;
        let offer = Offer { version_min, version_max, features, required, fsid, name, incarnation };
        Ok(Hello { offer, connection, lane, lanes, host })
    }
}

impl Welcome {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.version);
        out.put_u64_le(self.features);
        out.put_slice(&self.fsid.0);
        out.put_u64_le(self.incarnation);
        put_name(&self.name, out);
    }

    fn take(body: &mut &[u8]) -> Result<Self, HandshakeError> {
        long_enough(body, WELCOME_LEN_MIN)?;
        let (version, features) = (body.get_u32_le(), body.get_u64_le());
        let fsid = Fsid(take_array(body));
        let incarnation = body.get_u64_le();
        let name = take_name(body)?;
        Ok(Welcome { version, features, fsid, name, incarnation })
    }
}

impl Refusal {
    fn put(&self, out: &mut BytesMut) {
        let mut len = self.text.len().min(REFUSAL_TEXT_LEN_MAX);
        while !self.text.is_char_boundary(len) {
            len -= 1;
        }
        out.put_u16_le(self.code.0);
        out.put_u16_le(len as u16);
        out.put_u32_le(self.version_min);
        out.put_u32_le(self.version_max);
        out.put_slice(&self.text.as_bytes()[..len]);
    }

    fn take(mut body: &[u8]) -> Result<Self, HandshakeError> {
        long_enough(body, REFUSAL_LEN_MIN)?;
        let code = RefusalCode(body.get_u16_le());
        let text_len = usize::from(body.get_u16_le());
        let (version_min, version_max) = (body.get_u32_le(), body.get_u32_le());
        let bad = HandshakeError::Field { field: "text" };
        if text_len > REFUSAL_TEXT_LEN_MAX || text_len > body.len() {
            return Err(bad);
        }
        let text = std::str::from_utf8(&body[..text_len]).map_err(|_| bad)?.to_owned();
        Ok(Refusal { code, version_min, version_max, text })
    }
}

impl Offer {
    /// Returns the offer of this code for the process `name`.
    pub fn ours(fsid: Fsid, name: EntityName, incarnation: u64) -> Self {
        Offer {
            version_min: PROTOCOL_MIN,
            version_max: PROTOCOL_MAX,
            features: 0,
            required: 0,
            fsid,
            name,
            incarnation,
        }
    }

    /// Answers the offer of a connecting peer. Chooses the newest common protocol version and the common
    /// features, or returns a refusal that explains the incompatibility. `hosts`: the machine of this side and
    /// that of the peer, if they are known.
    pub fn answer(&self, theirs: &Offer, hosts: [Option<&HostName>; 2]) -> Result<Welcome, Refusal> {
        let refuse = |code, text| {
            Err(Refusal { code, version_min: self.version_min, version_max: self.version_max, text })
        };
        if theirs.fsid != self.fsid {
            let text = format!(
                "{} belongs to cluster {}, you belong to cluster {}",
                self.name, self.fsid, theirs.fsid
            );
            return refuse(RefusalCode::CLUSTER, text);
        }
        let version = self.version_max.min(theirs.version_max);
        if version < self.version_min.max(theirs.version_min) {
            let sides = [(self, hosts[0]), (theirs, hosts[1])];
            let [(newer, _), (older, host)] =
                if theirs.version_max < self.version_min { sides } else { [sides[1], sides[0]] };
            let host = host.map_or_else(|| "its machine".to_owned(), ToString::to_string);
            let text = format!(
                "{} runs an older version of cairn than {} (protocol {} instead of {}): update cairn on {host}",
                older.name, newer.name, older.version_max, newer.version_min
            );
            return refuse(RefusalCode::VERSION, text);
        }
        for (who, lacking) in
            [(&theirs.name, self.required & !theirs.features), (&self.name, theirs.required & !self.features)]
        {
            if lacking != 0 {
                let text = format!("{who} lacks the required features {lacking:#x}; upgrade it");
                return refuse(RefusalCode::FEATURES, text);
            }
        }
        Ok(Welcome {
            version,
            features: self.features & theirs.features,
            fsid: self.fsid,
            name: self.name.clone(),
            incarnation: self.incarnation,
        })
    }
}
