//! A peer or client with a valid certificate may send any message that decodes. It may damage the data of its
//! own groups, but it must never stop another OSD.
//!
//! Messages in flight are changed in a few bytes, so that they stay plausible. Some clusters receive the
//! changed messages themselves. Otherwise copies of single OSDs and groups receive them (`liar.rs`), which is
//! a thousand times cheaper.

mod liar;
mod lone_group;
mod lone_osd;

pub use liar::{Heard, Liar};

use crate::core::world::{MS, SECOND, World};
use bytes::Bytes;
use cairn_core::kit::Rng;
use cairn_core::kit::storms;
use cairn_osd::core::{PeerMessage, Received};
use cairn_osd::message::{PeerAck, PeerHeard, PeerHello, PeerLeases, PeerWelcome, from_frame, to_frame};
use cairn_pg::{Body, Piece};
use cairn_types::{OsdId, Timestamp};
use cairn_wire::ceph::Writer;
use cairn_wire::fuzzing::garble;
use cairn_wire::op::{OpKind, OpRequest, WatchAction};
use cairn_wire::{Lane, Payload};
use liar::Victim;

fn payload_of(body: &mut Body) -> Option<&mut Payload> {
    match body {
        Body::RepOp { payload: Some(blob), .. } | Body::Push { piece: Piece { data: blob, .. }, .. } => {
            Some(&mut blob.data)
        }
        _ => None,
    }
}

/// Group message with changed contents, if it still passes the checks on arrival.
pub fn garble_message(rng: &mut Rng, message: &PeerMessage) -> Option<PeerMessage> {
    let checked = |message| from_frame(Lane::Client, to_frame(message).ok()?).ok();
    let (seq, pgid, message) = match message {
        PeerMessage::Pg { seq, pgid, message } => (seq, pgid, message),
        PeerMessage::Write { seq, header, data, coded } => {
            let header = garble(header, |bound| rng.below(bound))?;
            return checked(PeerMessage::Write {
                seq: *seq,
                header,
                data: data.clone(),
                coded: coded.clone(),
            });
        }
        PeerMessage::Durable { seq, writes } => {
            return checked(PeerMessage::Durable {
                seq: *seq,
                writes: garble(&writes.to_vec(), |bound| rng.below(bound))?.into(),
            });
        }
        _ => return None,
    };
    let mut changed = garble(message, |bound| rng.below(bound))?;
    let bulk = payload_of(&mut message.clone().body).map(std::mem::take);
    if let (Some(slot), Some(bulk)) = (payload_of(&mut changed.body), bulk) {
        *slot = bulk;
    }
    let lane = changed.body.lane();
    from_frame(lane, to_frame(PeerMessage::Pg { seq: *seq, pgid: *pgid, message: changed }).ok()?).ok()
}

/// Number, group and general form of a message for a group. Of several replies it returns the first.
fn general(message: &PeerMessage) -> Option<(u64, cairn_types::PgId, cairn_pg::Message)> {
    match message {
        PeerMessage::Pg { seq, pgid, message } => Some((*seq, *pgid, message.clone())),
        PeerMessage::Write { seq, header, data, coded } => {
            Some((*seq, header.pgid, header.to_message(data.clone(), coded.as_deref())))
        }
        PeerMessage::Durable { seq, writes } => {
            let cairn_osd::core::Durable { pgid, epoch, version } = *writes.first()?;
            Some((*seq, pgid, cairn_pg::Message { epoch, body: Body::RepOpReply { version } }))
        }
        _ => None,
    }
}

/// Message about a connection with changed contents.
fn garble_greeting(rng: &mut Rng, message: &PeerMessage) -> Option<PeerMessage> {
    let mut below = |bound| rng.below(bound);
    Some(match message.clone() {
        PeerMessage::Pg { .. }
        | PeerMessage::Write { .. }
        | PeerMessage::Durable { .. }
        | PeerMessage::Shelf { .. } => return None,
        PeerMessage::Hello { link, from, up_from, to } => {
            let PeerHello { link, from, up_from, to } =
                garble(&PeerHello { link, from, up_from, to }, &mut below)?;
            PeerMessage::Hello { link, from, up_from, to }
        }
        PeerMessage::Welcome { received: Received { client, recovery }, credit } => {
            let PeerWelcome { client, recovery, credit } =
                garble(&PeerWelcome { client, recovery, credit }, &mut below)?;
            PeerMessage::Welcome { received: Received { client, recovery }, credit }
        }
        PeerMessage::Ack { received: Received { client, recovery }, credit } => {
            let PeerAck { client, recovery, credit } =
                garble(&PeerAck { client, recovery, credit }, &mut below)?;
            PeerMessage::Ack { received: Received { client, recovery }, credit }
        }
        PeerMessage::Heard { credit } => {
            PeerMessage::Heard { credit: garble(&PeerHeard { credit }, &mut below)?.credit }
        }
        PeerMessage::Leases { requests, grants } => {
            let PeerLeases { requests, grants } = garble(&PeerLeases { requests, grants }, &mut below)?;
            PeerMessage::Leases { requests, grants }
        }
        PeerMessage::Ping(ping) => PeerMessage::Ping(garble(&ping, &mut below)?),
        PeerMessage::Pong(pong) => PeerMessage::Pong(garble(&pong, &mut below)?),
    })
}

/// Client's request with changed contents.
pub fn garble_request(rng: &mut Rng, request: &OpRequest) -> Option<OpRequest> {
    garble(request, |bound| rng.below(bound))
}

/// Random request, most often one that writes.
fn request(rng: &mut Rng, n: u32) -> Vec<OpKind> {
    let bytes = |text: &'static [u8]| Bytes::from_static(text);
    let (class, cookie) = ("lock".to_owned(), u64::from(n % 3));
    match rng.below(20) {
        0..=3 => vec![OpKind::Create { exclusive: false }, OpKind::Append { len: 4 }, OpKind::Stat],
        4..=6 => vec![OpKind::WriteFull { len: 4 }],
        7..=9 => vec![OpKind::Write { offset: 4_000, len: 4 }, OpKind::Truncate { size: 4_002 }],
        10 => vec![OpKind::Append { len: 4 }],
        11 => vec![
            OpKind::OmapSet { entries: vec![(bytes(b"a"), bytes(b"1")), (bytes(b"b"), bytes(b"2"))].into() },
            OpKind::OmapRemove { keys: vec![bytes(b"b")].into() },
            OpKind::OmapSetHeader { value: bytes(b"header") },
        ],
        12 => vec![
            OpKind::SetXattr { name: "user".into(), value: bytes(b"value") },
            OpKind::CompareXattr { name: "user".into(), value: bytes(b"value") },
            OpKind::RemoveXattr { name: "user".into() },
        ],
        13 => vec![OpKind::Zero { offset: 100, len: 5_000 }, OpKind::SparseRead { offset: 0, len: 9_000 }],
        14 => vec![
            OpKind::OmapGetVals { after: Bytes::new(), prefix: Bytes::new(), max: 10 },
            OpKind::OmapRemoveRange { first: bytes(b"a"), end: bytes(b"c") },
            OpKind::OmapClear,
        ],
        15 => {
            let mut input = Writer::default();
            input.section(1, 1, |out| {
                out.string("name")
                    .u8(1)
                    .string("cookie")
                    .string("tag")
                    .string("why")
                    .time(Timestamp(0))
                    .u8(0);
            });
            let input = input.finish();
            vec![OpKind::Call { class, method: "lock".into(), input }]
        }
        16 => vec![OpKind::Watch { cookie, action: WatchAction::Watch { timeout_ms: 5_000 } }],
        17 => vec![OpKind::Notify { payload: bytes(b"news"), timeout_ms: 1_000 }],
        18 => vec![OpKind::Delete],
        _ => vec![OpKind::ListWatchers, OpKind::CompareExtent { offset: 0, len: 4 }],
    }
}

/// Clients send requests while OSDs crash and connections break.
fn live(world: &mut World) {
    let osds: Vec<OsdId> = world.nodes.keys().copied().collect();
    for n in 0..80u32 {
        let ops = request(&mut world.rng, n);
        let data = if ops.iter().any(|op| op.segment_len() > 0) {
            Payload::of(0, Bytes::copy_from_slice(&n.to_be_bytes()))
        } else {
            Payload::none()
        };
        let name = format!("h{}", world.rng.below(6));
        let client = world.rng.between(1, 3);
        world.call(client, &name, ops, data);
        let pause = world.rng.between(1, 60) * MS;
        world.run(pause);
        match world.rng.below(16) {
            0 => {
                let osd = world.rng.choose(&osds).copied().expect("an OSD");
                world.kill(osd, 4);
                world.run(SECOND);
                world.start(osd);
            }
            1 => world.break_some_conn(),
            2 => {
                let osd = world.rng.choose(&osds).copied().expect("an OSD");
                world.mark_down(osd);
            }
            _ => {}
        }
    }
    world.run(2 * SECOND);
}

/// Runs a cluster that receives changed messages. Returns their number.
fn storm(seed: u64) -> u64 {
    let mut world = World::started(seed, 3 + (seed % 2) as i32);
    world.hostile = Some(Rng::new(seed ^ 0xbad));
    live(&mut world);
    world.garbled
}

/// Runs a healthy cluster. Copies of its OSDs or groups receive changed messages. Returns their number.
fn siege(seed: u64, victim: Victim) -> u64 {
    let mut world = World::new(seed, 3 + (seed % 2) as i32);
    world.liar = Some(Box::new(Liar::new(seed ^ 0xbad, victim)));
    // Short logs, so that backfills occur as well.
    world.config.pg.log_min_entries = 10;
    world.start_all();
    live(&mut world);
    world.liar.map_or(0, |liar| liar.lies)
}

#[test]
fn no_message_that_decodes_ends_an_osd() {
    storms(|seed| if seed.is_multiple_of(8) { storm(seed) } else { siege(seed, Victim::Osd) });
}

#[test]
fn no_message_that_decodes_ends_a_group() {
    storms(|seed| siege(seed, Victim::Group));
}
