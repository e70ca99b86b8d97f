//! The server's side of a connection until its client is authenticated.

use crate::cephx::{self, Entropy, derive};
use crate::connection::{Receiver, Sender};
use crate::frame::{Cipher, ConnectionSecret, Decoder, Encoder};
use crate::ticket::{self, Grant};
use crate::{Client, FEATURES, Fault, addr, encode};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::{Buf, Bytes, BytesMut};
use cairn_mon_api::ceph::{Key, Service, TicketKeys};
use cairn_types::{EntityKind, EntityName, KeyHash, SessionId};
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Reader, Writer};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// The name of the protocol, and the length of the two words of features that follow.
pub(crate) const BANNER: &[u8] = b"ceph v2\n\x10\0";
pub(crate) const REVISION_1: u64 = 1;
/// Limit on all that a client sends in a handshake. Real ones send less than 1 KiB.
const HANDSHAKE_LEN_MAX: usize = 4 << 10;

pub(crate) const HELLO: u8 = 1;
pub(crate) const AUTH_REQUEST: u8 = 2;
pub(crate) const AUTH_BAD_METHOD: u8 = 3;
const AUTH_REPLY_MORE: u8 = 4;
pub(crate) const AUTH_REQUEST_MORE: u8 = 5;
const AUTH_DONE: u8 = 6;
pub(crate) const AUTH_SIGNATURE: u8 = 7;
pub(crate) const CLIENT_IDENT: u8 = 8;
const SERVER_IDENT: u8 = 9;

pub(crate) const MODE_CRC: u32 = 1;
pub(crate) const MODE_SECURE: u32 = 2;
pub(crate) const ENTITY_CLIENT: u32 = 8;
pub(crate) const GET_AUTH_SESSION_KEY: u16 = 0x100;
const LOSSY: u64 = 1;

/// Returns the cephx keys of a client.
pub type KeysOf = Box<dyn Fn(&EntityName) -> Vec<(KeyHash, Key)> + Send + Sync>;

/// The kind of a server, with what it checks clients by.
pub enum Role {
    /// A monitor. Clients prove that they have their key.
    Monitor(KeysOf),
    /// Another daemon, with its number. Clients prove that a ticket is theirs.
    Service(Service, i64, TicketKeys),
}

/// What a handshake waits for.
#[derive(PartialEq, Eq, Debug)]
pub enum Need {
    /// More input.
    Bytes,
    /// [`Handshake::grant`] for a client that has proved its key to a monitor.
    Grant {
        /// The client.
        name: EntityName,
        /// The key under which the OSD map has its rights.
        key: KeyHash,
        /// The session that it had on its last connection. Without one it needs a new one.
        session: Option<SessionId>,
    },
    /// Nothing: [`Handshake::finish`] is next.
    Nothing,
}

/// The next thing to happen. The order is that of the variants; a monitor skips `Authorizer`, others `Proof` and `Grant`.
enum State {
    Banner,
    Hello,
    Request,
    Proof(EntityName, SessionId),
    /// With the set of services that the client wants tickets for.
    Grant(Key, u32),
    Authorizer,
    Signature(Box<Peer>, Vec<u8>),
    Ident(Box<Peer>),
    Done(Box<Peer>),
    Failed,
}

/// The other end of an authenticated connection.
#[derive(Clone, Debug)]
pub struct Peer {
    pub client: Client,
    /// The key that only both ends have.
    pub session_key: Key,
    /// Whether the connection is encrypted.
    pub is_secure: bool,
}

/// One handshake. A recorded one is of no use later: each has its own challenge, and both ends sign all of its bytes.
pub struct Handshake {
    role: Role,
    entropy: Entropy,
    state: State,
    mode: u32,
    /// Whether the client has had a session with the monitors before.
    is_returning: bool,
    decoder: Decoder,
    encoder: Encoder,
    received: Vec<u8>,
    sent: Vec<u8>,
    /// Length of the part of `sent` that the driver has taken.
    taken: usize,
}

impl Handshake {
    /// Begins a handshake with the client at `peer`.
    pub fn new(role: Role, peer: SocketAddr, entropy: Entropy) -> Handshake {
        let kind = match role {
            Role::Monitor(_) => ticket::MON,
            Role::Service(service, ..) => ticket::number(service),
        };
        let mut handshake = Handshake {
            role,
            entropy,
            state: State::Banner,
            mode: MODE_CRC,
            is_returning: false,
            decoder: Decoder::new(HANDSHAKE_LEN_MAX),
            encoder: Encoder::default(),
            received: Vec::new(),
            sent: encode(|out| _ = out.put(BANNER).u64(REVISION_1).u64(0)).to_vec(),
            taken: 0,
        };
        handshake.send(HELLO, |out| addr::write(out.u8(kind as u8), peer, 0));
        handshake
    }

    /// Takes the bytes that are to be sent, also after an error.
    pub fn output(&mut self) -> Bytes {
        Bytes::copy_from_slice(&self.sent[std::mem::replace(&mut self.taken, self.sent.len())..])
    }

    fn send(&mut self, tag: u8, fill: impl FnOnce(&mut Writer)) {
        let mut pieces = VecDeque::new();
        self.encoder.encode(tag, &encode(fill), [&[]; 3], &mut pieces);
        self.sent.extend(pieces.into_iter().flatten());
    }

    fn refuse(&mut self, method: u32, code: ErrorCode) {
        self.send(AUTH_BAD_METHOD, |out| {
            out.u32(method)
                .u32(code.0 as u32)
                .u32(1)
                .u32(cephx::METHOD)
                .u32(2)
                .u32(MODE_SECURE)
                .u32(MODE_CRC);
        });
    }

    /// Takes from `input` what belongs to the handshake.
    pub fn advance(&mut self, input: &mut BytesMut) -> Result<Need, Fault> {
        let need = self.read(input);
        // Once all monitors have refused it, librados never tries again. So a running client is only disconnected.
        if need == Err(Fault::Denied) && !self.is_returning {
            self.refuse(cephx::METHOD, ErrorCode::ACCES);
        }
        need.inspect_err(|_| self.state = State::Failed)
    }

    fn read(&mut self, input: &mut BytesMut) -> Result<Need, Fault> {
        if matches!(self.state, State::Banner) && !self.read_banner(input)? {
            return Ok(Need::Bytes);
        }
        loop {
            // One step at a time, since the decoder changes what it takes.
            let wanted = self.decoder.wanted();
            if self.received.len() + wanted > HANDSHAKE_LEN_MAX {
                return Err(Fault::TooLong(wanted as u64));
            } else if input.len() < wanted {
                return Ok(Need::Bytes);
            }
            self.received.extend_from_slice(&input[..wanted]);
            if let Some(frame) = self.decoder.decode(&mut input.split_to(wanted))? {
                match self.take(frame.tag, Reader::new(&frame.segments[0]))? {
                    Need::Bytes => {}
                    need => return Ok(need),
                }
            }
        }
    }

    fn read_banner(&mut self, input: &mut BytesMut) -> Result<bool, Fault> {
        if input.iter().zip(BANNER).any(|(found, expected)| found != expected) {
            return Err(Fault::Banner);
        }
        let Some(mut features) = input.get(BANNER.len()..BANNER.len() + 16) else { return Ok(false) };
        let (supported, required) = (features.get_u64_le(), features.get_u64_le());
        if supported & REVISION_1 == 0 || required & !REVISION_1 != 0 {
            return Err(Fault::Banner);
        }
        (self.received, self.state) = (input.split_to(BANNER.len() + 16).to_vec(), State::Hello);
        Ok(true)
    }

    fn take(&mut self, tag: u8, mut frame: Reader<'_>) -> Result<Need, Fault> {
        self.state = match (std::mem::replace(&mut self.state, State::Failed), tag) {
            (State::Hello, HELLO) => State::Request,
            (State::Request, AUTH_REQUEST) => self.take_request(frame)?,
            (State::Proof(name, session), AUTH_REQUEST_MORE) => {
                let mut payload = Reader::new(frame.bytes()?);
                let (hash, key) = self.check_proof(&name, &mut payload)?;
                let (_version, used, _ticket, lacking) =
                    (payload.u8()?, payload.u64()?, payload.bytes()?, payload.u32()?);
                self.state = State::Grant(key, used as u32 | lacking);
                let session = session.belongs_to(&name).then_some(session);
                return Ok(Need::Grant { name, key: hash, session });
            }
            (State::Authorizer, AUTH_REQUEST_MORE) => self.check_answer(frame.bytes()?)?,
            (State::Signature(peer, expected), AUTH_SIGNATURE) => {
                verify_slices_are_equal(frame.rest(), &expected).map_err(|_| Fault::Damaged)?;
                State::Ident(peer)
            }
            (State::Ident(peer), CLIENT_IDENT) => {
                addr::skip_list(&mut frame)?;
                // The client insists on the address that it dialled, which behind NAT is none of this machine.
                let target = addr::read(&mut frame)?;
                let id = if let Role::Service(_, id, _) = self.role { id } else { 0 };
                self.send(SERVER_IDENT, |out| {
                    out.u8(addr::LIST)
                        .u32(1)
                        .put(target)
                        .i64(id)
                        .u64(1)
                        .u64(FEATURES)
                        .u64(0)
                        .u64(LOSSY)
                        .u64(0);
                });
                self.state = State::Done(peer);
                return Ok(Need::Nothing);
            }
            _ => return Err(Fault::Malformed),
        };
        Ok(Need::Bytes)
    }

    fn challenge(&self) -> u64 {
        u64::from_le_bytes(derive(&self.entropy, "challenge"))
    }

    fn connection_secret(&self) -> ConnectionSecret {
        derive(&self.entropy, "connection secret")
    }

    /// It is empty in crc mode: Linux prints a warning with a stack trace otherwise.
    fn secret_for_client(&self) -> Vec<u8> {
        if self.mode == MODE_SECURE { self.connection_secret().to_vec() } else { Vec::new() }
    }

    fn take_request(&mut self, mut frame: Reader<'_>) -> Result<State, Fault> {
        let method = frame.u32()?;
        let modes = (0..frame.count(4)?).map(|_| frame.u32()).collect::<Result<Vec<_>, _>>()?;
        let mode = modes.into_iter().find(|mode| matches!(*mode, MODE_CRC | MODE_SECURE));
        let Some(mode) = mode.filter(|_| method == cephx::METHOD) else {
            self.refuse(method, ErrorCode::OPNOTSUPP);
            return Ok(State::Request);
        };
        self.mode = mode;
        let payload = frame.bytes()?;
        let challenge = encode(|out| _ = out.u8(1).u64(self.challenge()));
        if let Role::Service(..) = self.role {
            let (_, session_key, _) = self.open_authorizer(payload)?;
            let challenge = cephx::encrypt(&session_key, |out| _ = out.put(&challenge));
            self.send(AUTH_REPLY_MORE, |out| _ = out.bytes(&challenge));
            return Ok(State::Authorizer);
        }
        let mut payload = Reader::new(payload);
        let (_version, kind, id, session) =
            (payload.u8()?, payload.u32()?, payload.string()?, payload.u64()?);
        let name = EntityName::new(EntityKind::Client, id).ok().filter(|_| kind == ENTITY_CLIENT);
        let name = name.ok_or(Fault::Denied)?;
        self.is_returning = session != 0;
        // Also for a name without a key, so that nobody learns which ones exist.
        self.send(AUTH_REPLY_MORE, |out| _ = out.bytes(&challenge));
        Ok(State::Proof(name, SessionId(session)))
    }

    fn check_proof(&self, name: &EntityName, payload: &mut Reader<'_>) -> Result<(KeyHash, Key), Fault> {
        let (Role::Monitor(keys_of), GET_AUTH_SESSION_KEY) = (&self.role, payload.u16()?) else {
            return Err(Fault::Malformed);
        };
        let (_version, challenge, proof) = (payload.u8()?, payload.u64()?, payload.u64()?);
        let is_proved = |(_, key): &(KeyHash, Key)| cephx::proof(key, self.challenge(), challenge) == proof;
        keys_of(name).into_iter().find(is_proved).ok_or(Fault::Denied)
    }

    /// Returns the client and session key of the ticket in an authorizer, and the part that is encrypted with that key.
    fn open_authorizer<'a>(&self, payload: &'a [u8]) -> Result<(Client, Key, &'a [u8]), Fault> {
        let Role::Service(.., keys) = &self.role else { return Err(Fault::Malformed) };
        let mut payload = Reader::new(payload);
        // Version, global id and service. Only the ticket counts.
        payload.take(1 + 8 + 4)?;
        let (client, session_key) = ticket::open(&mut payload, keys)?;
        Ok((client, session_key, payload.bytes()?))
    }

    fn check_answer(&mut self, payload: &[u8]) -> Result<State, Fault> {
        let (client, session_key, encrypted) = self.open_authorizer(payload)?;
        let plain = cephx::decrypt(&session_key, encrypted)?;
        let mut plain = plain.get(1..18).ok_or(Fault::Denied)?;
        let (nonce, _has_answer, answer) = (plain.get_u64_le(), plain.get_u8(), plain.get_u64_le());
        if answer != self.challenge().wrapping_add(1) {
            return Err(Fault::Denied);
        }
        let secret = self.secret_for_client();
        let reply =
            cephx::encrypt(&session_key, |out| _ = out.u8(2).u64(nonce.wrapping_add(1)).bytes(&secret));
        Ok(self.accept(client, session_key, &encode(|out| _ = out.bytes(&reply))))
    }

    /// Gives the client of [`Need::Grant`] its tickets. At any other time it does nothing.
    pub fn grant(&mut self, grant: &Grant<'_>) {
        let State::Grant(key, services) = self.state else { return };
        let mut out = Writer::default();
        let session_key = grant.write_auth(out.u16(GET_AUTH_SESSION_KEY).u32(0), services, &key);
        let secret = cephx::encrypt(&session_key, |out| _ = out.bytes(&self.secret_for_client()));
        out.bytes(&encode(|out| _ = out.bytes(&secret)));
        out.bytes(&encode(|out| grant.write_services(out, services, &session_key)));
        self.state = self.accept(grant.client.clone(), session_key, &out.finish());
    }

    fn accept(&mut self, client: Client, session_key: Key, payload: &[u8]) -> State {
        let (mode, is_secure) = (self.mode, self.mode == MODE_SECURE);
        self.send(AUTH_DONE, |out| _ = out.u64(client.session.0).u32(mode).bytes(payload));
        if is_secure {
            [self.encoder.cipher, self.decoder.cipher] = Cipher::pair(&self.connection_secret()).map(Some);
        }
        let [own, expected] = [&self.received, &self.sent].map(|bytes| cephx::sign(&session_key, bytes));
        self.send(AUTH_SIGNATURE, |out| _ = out.put(own.as_ref()));
        State::Signature(Box::new(Peer { client, session_key, is_secure }), expected.as_ref().to_vec())
    }

    /// Returns the connection, which takes messages of up to `len_max` bytes; `None` before [`Need::Nothing`].
    pub fn finish(mut self, len_max: usize) -> Option<(Peer, Receiver, Sender)> {
        let State::Done(peer) = self.state else { return None };
        self.decoder.len_max = len_max;
        Some((*peer, Receiver { decoder: self.decoder }, Sender { encoder: self.encoder, sent: 0 }))
    }
}
