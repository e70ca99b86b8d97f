//! A client that can misbehave. That real ones agree with the bytes is tested in `tests/cluster`.

use crate::cephx::{self, decrypt, encrypt};
use crate::frame::{Cipher, Decoder, Encoder, Frame};
use crate::handshake::*;
use crate::ticket::{self, Grant};
use crate::{Client, Fault, addr, encode, fuzzing};
use bytes::{Bytes, BytesMut};
use cairn_core::kit::Rng;
use cairn_mon_api::ceph::{Key, Service};
use cairn_types::{KeyHash, SessionId, Timestamp};
use cairn_wire::ceph::{Reader, Writer};
use std::collections::VecDeque;

const KEY: Key = Key([1; 16]);
const SECRET: Key = Key([2; 16]);
const HASH: KeyHash = KeyHash([3; 32]);
const NOW: Timestamp = Timestamp(1_800_000_000_000);
const HOUR_MS: u64 = 3_600_000;

fn client() -> Client {
    let name = "client.hv".parse().unwrap();
    Client { session: SessionId::new(5, &name), name, key: HASH, host: "n1".parse().ok() }
}

fn monitor() -> Role {
    Role::Monitor(Box::new(|name| Vec::from_iter((*name == client().name).then_some((HASH, KEY)))))
}

fn daemon(secret: Key, service: Service, hours: u64) -> Role {
    Role::Service(service, 0, ticket::keys(&secret, service, NOW.plus_ms(hours * HOUR_MS)))
}

fn server(role: Role, entropy: u8) -> Handshake {
    Handshake::new(role, ([127, 0, 0, 1], 1).into(), [entropy; 32])
}

/// A client in crc mode, with all that it has sent and received.
struct Dialogue {
    server: Handshake,
    sent: Vec<u8>,
    received: Vec<u8>,
}

impl Dialogue {
    fn new(role: Role) -> Dialogue {
        let (mut server, banner) =
            (server(role, 1), encode(|out| _ = out.put(BANNER).u64(REVISION_1).u64(0)));
        server.advance(&mut banner.clone().into()).unwrap();
        let mut dialogue = Dialogue { received: server.output().to_vec(), sent: banner.to_vec(), server };
        dialogue.say(HELLO, |out| _ = out.u8(ENTITY_CLIENT as u8)).unwrap();
        dialogue
    }

    fn say(&mut self, tag: u8, fill: impl FnOnce(&mut Writer)) -> Result<Need, Fault> {
        let mut pieces = VecDeque::new();
        Encoder::default().encode(tag, &encode(fill), [&[]; 3], &mut pieces);
        self.sent.extend(&pieces[0]);
        self.server.advance(&mut pieces[0].clone().into())
    }

    /// The first frame of the server's answer.
    fn hear(&mut self) -> Frame {
        let output = self.server.output();
        let mut rest = BytesMut::from(&output[..]);
        let frame = Decoder::new(1 << 16).decode(&mut rest).unwrap().unwrap();
        self.received.extend(&output[..output.len() - rest.len()]);
        frame
    }

    fn request(&mut self, payload: &[u8]) -> Result<Bytes, Fault> {
        self.say(AUTH_REQUEST, |out| _ = out.u32(cephx::METHOD).u32(1).u32(MODE_CRC).bytes(payload))?;
        Ok(self.hear().segments[0].slice(4..))
    }

    fn prove(&mut self, id: &str, session: u64, key: Key) -> Result<Need, Fault> {
        let challenge =
            self.request(&encode(|out| _ = out.u8(10).u32(ENTITY_CLIENT).string(id).u64(session)))?;
        let proof = cephx::proof(&key, Reader::new(&challenge[1..]).u64()?, 9);
        let payload = encode(|out| _ = out.u16(GET_AUTH_SESSION_KEY).u8(3).u64(9).u64(proof).put(&[0; 17]));
        self.say(AUTH_REQUEST_MORE, |out| _ = out.bytes(&payload))
    }

    /// Shows a ticket for the OSDs, and returns its session key.
    fn show_ticket(&mut self) -> Result<Key, Fault> {
        let key = self.offer_ticket()?;
        self.hear();
        Ok(key)
    }

    /// The same without reading the verdict.
    fn offer_ticket(&mut self) -> Result<Key, Fault> {
        let grant = Grant { secret: SECRET, client: &client(), now: NOW, entropy: [4; 32] };
        let tickets = encode(|out| grant.write_services(out, 0b10_0111, &KEY));
        assert_eq!(tickets[1], 3, "only those that Linux asks for");
        let mut from = Reader::new(&tickets[5..]);
        let (key, ticket) = loop {
            let (service, _, key, _, ticket) =
                (from.u32()?, from.u8()?, from.bytes()?, from.u8()?, from.bytes()?);
            if service == ticket::number(Service::Osd) {
                break (Key(decrypt(&KEY, key)?[13..29].try_into().unwrap()), ticket);
            }
        };
        let authorizer = |answer: u64| {
            encode(|out| {
                _ = out
                    .put(&[0; 13])
                    .put(ticket)
                    .bytes(&encrypt(&key, |out| _ = out.u8(2).u64(7).u8(1).u64(answer)))
            })
        };
        let challenge = decrypt(&key, &self.request(&authorizer(0))?)?;
        let answer = authorizer(Reader::new(&challenge[1..]).u64()? + 1);
        self.say(AUTH_REQUEST_MORE, |out| _ = out.bytes(&answer))?;
        Ok(key)
    }

    fn sign(&mut self, key: Key) -> Result<Need, Fault> {
        let signature = cephx::sign(&key, &self.received);
        self.say(AUTH_SIGNATURE, |out| _ = out.put(signature.as_ref()))?;
        self.identify()
    }

    fn identify(&mut self) -> Result<Need, Fault> {
        self.say(CLIENT_IDENT, |out| addr::write(out.u8(addr::LIST).u32(0), ([127, 0, 0, 1], 2).into(), 0))
    }
}

#[test]
fn a_monitor_takes_only_the_key_of_that_name_and_only_its_own_sessions() {
    let prove = |id, session, key| Dialogue::new(monitor()).prove(id, session, key);
    let granted = |session| Ok(Need::Grant { name: client().name, key: HASH, session });
    assert_eq!(prove("hv", 0, KEY), granted(None));
    assert_eq!(prove("hv", client().session.0, KEY), granted(Some(client().session)));
    assert_eq!(prove("hv", SessionId::new(5, &"client.other".parse().unwrap()).0, KEY), granted(None));
    assert_eq!(prove("hv", 0, SECRET), Err(Fault::Denied));
    assert_eq!(prove("other", 0, KEY), Err(Fault::Denied));
}

#[test]
fn only_a_new_client_is_told_that_it_is_refused() {
    for session in [0, client().session.0] {
        let mut dialogue = Dialogue::new(monitor());
        assert_eq!(dialogue.prove("hv", session, SECRET), Err(Fault::Denied));
        assert_eq!(dialogue.server.output().first(), (session == 0).then_some(&AUTH_BAD_METHOD));
    }
}

#[test]
fn there_is_no_way_without_authentication() {
    for role in [monitor(), daemon(SECRET, Service::Osd, 0)] {
        let mut dialogue = Dialogue::new(role);
        dialogue.say(AUTH_REQUEST, |out| _ = out.u32(1).u32(1).u32(MODE_CRC).bytes(&[])).unwrap();
        assert_eq!(dialogue.hear().tag, AUTH_BAD_METHOD);
        assert_eq!(dialogue.identify(), Err(Fault::Malformed));
        assert!(dialogue.server.finish(0).is_none());
    }
}

#[test]
fn a_ticket_holds_for_its_service_and_its_time() {
    let show = |role| Dialogue::new(role).show_ticket().map(drop);
    assert_eq!(show(daemon(SECRET, Service::Osd, 24)), Ok(()));
    assert_eq!(show(daemon(SECRET, Service::Osd, 36)), Err(Fault::Denied));
    assert_eq!(show(daemon(SECRET, Service::Mgr, 0)), Err(Fault::Denied));
    assert_eq!(show(daemon(KEY, Service::Osd, 0)), Err(Fault::Denied));
}

/// Linux prints a warning with a stack trace for any other length.
#[test]
fn in_crc_mode_the_connection_secret_is_empty() -> Result<(), Fault> {
    const BEFORE_PAYLOAD: usize = 16;
    let mut with_osd = Dialogue::new(daemon(SECRET, Service::Osd, 0));
    let key = with_osd.offer_ticket()?;
    let reply = decrypt(&key, Reader::new(&with_osd.hear().segments[0][BEFORE_PAYLOAD..]).bytes()?)?;
    assert_eq!(Reader::new(&reply[9..]).bytes()?.len(), 0);

    let mut with_monitor = Dialogue::new(monitor());
    with_monitor.prove("hv", 0, KEY)?;
    with_monitor.server.grant(&Grant { secret: SECRET, client: &client(), now: NOW, entropy: [4; 32] });
    let done = with_monitor.hear();
    // After the request's type and result, and the version and number of the tickets.
    let mut from = Reader::new(&done.segments[0][BEFORE_PAYLOAD + 11..]);
    let (_, _, key, _, _ticket) = (from.u32()?, from.u8()?, from.bytes()?, from.u8()?, from.bytes()?);
    let key = Key(decrypt(&KEY, key)?[13..29].try_into().unwrap());
    let secret = decrypt(&key, Reader::new(from.bytes()?).bytes()?)?;
    assert_eq!(Reader::new(&secret).bytes()?.len(), 0);
    Ok(())
}

#[test]
fn a_replayed_handshake_is_refused() {
    let osd = || daemon(SECRET, Service::Osd, 0);
    let (mut with_osd, mut with_monitor) = (Dialogue::new(osd()), Dialogue::new(monitor()));
    let key = with_osd.show_ticket().unwrap();
    assert_eq!(with_osd.sign(key), Ok(Need::Nothing));
    assert_eq!(with_osd.server.finish(0).unwrap().0.client, client());
    with_monitor.prove("hv", 0, KEY).unwrap();
    for (role, sent) in [(osd as fn() -> Role, with_osd.sent), (monitor, with_monitor.sent)] {
        let replay = |entropy| server(role(), entropy).advance(&mut sent[..].into());
        assert!(replay(1).is_ok_and(|need| need != Need::Bytes), "it would work with the same challenge");
        assert_eq!(replay(2), Err(Fault::Denied));
    }
}

#[test]
fn a_handshake_that_was_changed_on_its_way_fails() {
    let mut dialogue = Dialogue::new(daemon(SECRET, Service::Osd, 0));
    let key = dialogue.show_ticket().unwrap();
    dialogue.received[10] ^= 2;
    assert_eq!(dialogue.sign(key), Err(Fault::Damaged));
}

#[test]
fn a_stranger_can_send_only_little() {
    assert_eq!(
        Dialogue::new(monitor()).say(AUTH_REQUEST, |out| _ = out.put(&[0; 5_000])),
        Err(Fault::TooLong(5_000))
    );
    let mut dialogue = Dialogue::new(monitor());
    let ended = (0..100).find_map(|_| dialogue.say(AUTH_REQUEST, |out| _ = out.u64(1)).err());
    assert!(matches!(ended, Some(Fault::TooLong(_))), "{ended:?}");
    assert_eq!(server(monitor(), 1).advance(&mut b"ceph v027"[..].into()), Err(Fault::Banner));
}

#[test]
fn frames_arrive_whole_in_any_pieces_or_not_at_all() {
    for seed in 0..400 {
        let mut rng = Rng::new(seed);
        let cipher = || (seed % 2 == 0).then(|| Cipher::pair(&[5; 64])).map(|[cipher, _]| cipher);
        let segments = [(); 4].map(|()| {
            let len = *rng.choose(&[0, 0, 1, 16, 47, 48, 49, 9_000]).unwrap();
            (0..len).map(|_| rng.next() as u8).collect::<Bytes>()
        });
        let (mut pieces, others) = (VecDeque::new(), [&segments[1..2], &segments[2..3], &segments[3..]]);
        Encoder { cipher: cipher() }.encode(17, &segments[0], others, &mut pieces);
        let (mut wire, step) = (Vec::from_iter(pieces.into_iter().flatten()), rng.between(1, 200) as usize);
        let decode = |wire: &[u8]| {
            let (mut decoder, mut input) = (Decoder::new(1 << 16), BytesMut::new());
            decoder.cipher = cipher();
            wire.chunks(step).find_map(|piece| {
                input.extend_from_slice(piece);
                decoder.decode(&mut input).transpose()
            })
        };
        assert_eq!(decode(&wire), Some(Ok(Frame { tag: 17, segments })), "seed {seed}");
        // An epilogue in crc mode has bits that mean nothing.
        let at = rng.below(wire.len() as u64 - 13) as usize;
        wire[at] ^= 1 << rng.below(8);
        assert_eq!(decode(&wire), Some(Err(Fault::Damaged)), "seed {seed}");
    }
}

#[test]
fn the_fuzz_target_takes_small_numbers() {
    let mut rng = Rng::new(1);
    for _ in 0..20_000 {
        let bytes: Vec<u8> = (0..rng.below(120)).map(|_| (rng.below(64) >> rng.below(7)) as u8).collect();
        fuzzing::connection(&bytes);
    }
}
