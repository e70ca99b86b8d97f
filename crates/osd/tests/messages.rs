//! Messages between OSDs: encoding and decoding are symmetric, and invalid messages are rejected.

use bytes::Bytes;
use cairn_osd::core::{Amount, Credit, PeerMessage, Received};
use cairn_osd::message::{GroupMessage, KINDS, PeerMessageError, from_frame, to_frame};
use cairn_osd::object::{Shared, pack};
use cairn_pg::{
    Blob, Body, EntryKind, LogEntry, LogSegment, Message, MissingItem, ObjectKey, Piece, Progress, Tally,
    Version,
};
use cairn_store::{ReadData, Stat};
use cairn_types::{Epoch, ObjectId, PgId, PoolId, SnapId};
use cairn_wire::op::{OBJECT_NAME_LEN_MAX, Ping, Pong};
use cairn_wire::{Frame, Lane, Payload};
use proptest::prelude::*;

const PG: PgId = PgId { pool: PoolId(3), seed: 1 };

fn object(pool: i64, name: &str) -> ObjectKey {
    let (namespace, key) = (String::new(), String::new());
    ObjectKey::new(ObjectId {
        pool: PoolId(pool),
        hash: 7,
        namespace,
        key,
        name: name.to_owned(),
        snap: SnapId::HEAD,
    })
}

fn v(version: u64) -> Version {
    Version { epoch: Epoch(4), version }
}

fn entry(version: u64, object: ObjectKey) -> LogEntry {
    let result = Bytes::from_static(b"answer").into();
    LogEntry {
        version: v(version),
        prior_version: v(0),
        object,
        kind: EntryKind::Modify,
        len_change: -1,
        request: None,
        result,
        answered_below: 0,
        dirty: None,
        note: cairn_pg::EntryNote::None,
    }
}

fn group(body: Body) -> PeerMessage {
    PeerMessage::Pg { seq: 9, pgid: PG, message: Message { epoch: Epoch(4), body } }
}

fn rep_op(follows: u64, entries: Vec<LogEntry>, payload: Option<Blob>) -> PeerMessage {
    group(Body::RepOp { follows: v(follows), entries, payload, trim_to: v(0), committed_to: v(0) })
}

fn redo(follows: u64, entries: Vec<LogEntry>) -> PeerMessage {
    group(Body::Redo { follows: v(follows), entries, within: true, trim_to: v(0), committed_to: v(0) })
}

fn activated(object: ObjectKey, undone: Vec<LogEntry>) -> PeerMessage {
    let item = MissingItem { undone, ..MissingItem::new(v(1), v(2)) };
    group(Body::Activated { last_update: v(1), missing: vec![(object, item)], more: false, step_bytes: 1 })
}

fn refusal(lane: Lane, message: PeerMessage) -> String {
    from_frame(lane, to_frame(message).unwrap()).unwrap_err().to_string()
}

#[test]
fn messages_come_back_with_their_bulk() {
    let data = Payload::of(4096, Bytes::from(vec![5; 10_000]));
    // A change that writes the data at offset 4,096.
    let meta = [&[1, 0, 2][..], &4_096_u64.to_le_bytes(), &10_000_u32.to_le_bytes()].concat();
    let blob = Blob { meta: meta.into(), data };
    let next = Some(Progress::Omap(Bytes::from_static(b"key")));
    let stat = Stat { size: 14_096, xattrs: Default::default(), has_omap: false, omap_header: Bytes::new() };
    let read = ReadData { data: Bytes::from(vec![5; 10_000]), checksums: Vec::new() };
    let packed = pack(&stat, &Progress::START, &[(4_096, 10_000)], &[read], &[], &Shared::default()).unwrap();
    let piece = Piece { next, ..Piece::whole(packed) };
    let push = Body::Push { object: object(3, "a"), version: v(1), piece };
    let received = Received { client: 3, recovery: 4 };
    let limit = Amount { data: 1 << 40, index: 5 };
    let credit = Credit { seq: 7, limit, most: Amount { data: 6, index: 0 } };
    for (lane, message) in [
        (Lane::Client, rep_op(1, vec![entry(2, object(3, "a"))], Some(blob))),
        (Lane::Client, redo(1, vec![entry(2, object(3, "a")), entry(4, object(3, "a"))])),
        (Lane::Client, rep_op(1, vec![entry(2, object(3, "a"))], None)),
        (Lane::Recovery, group(push)),
        (Lane::Client, group(Body::QueryInfo)),
        (Lane::Client, activated(object(3, "a"), vec![entry(2, object(3, "a"))])),
        (Lane::Control, PeerMessage::Welcome { received, credit }),
        (Lane::Control, PeerMessage::Ack { received, credit }),
        (Lane::Control, PeerMessage::Heard { credit: 7 }),
        (Lane::Control, PeerMessage::Ping(Ping { seq: 1, epoch: Epoch(2) })),
        (Lane::Control, PeerMessage::Pong(Pong { seq: 1, epoch: Epoch(2) })),
    ] {
        assert_eq!(from_frame(lane, to_frame(message.clone()).unwrap()).unwrap(), message);
    }
}

#[test]
fn what_cannot_be_is_refused() {
    let long = object(3, &"x".repeat(OBJECT_NAME_LEN_MAX + 1));
    let segment = |head, entries| LogSegment { tail: v(1), head: v(head), entries, tally: Tally::default() };
    let log = |segment| {
        let info = cairn_pg::PgInfo::new(PG, Epoch(1), Epoch(1));
        group(Body::Log { info, segment })
    };
    let a = || object(3, "a");
    let long_answer = LogEntry { result: Bytes::from(vec![0; 40_000]).into(), ..entry(2, a()) };
    // 200,000 omap entries with one-byte keys.
    let mut too_many_entries = vec![1, 0, 7];
    too_many_entries.extend(200_000_u32.to_le_bytes());
    (0..200_000).for_each(|_| too_many_entries.extend([1, 0, 0, 0, b'k', 0, 0, 0, 0]));
    for (message, why) in [
        (rep_op(2, vec![entry(2, a())], None), "its entries are not in order"),
        (rep_op(2, vec![entry(u64::MAX, a())], None), "its entries are not in order"),
        (activated(a(), vec![entry(u64::MAX, a())]), "what it took back is not in order"),
        (rep_op(2, vec![], None), "it has neither one entry nor two"),
        (rep_op(1, vec![entry(2, a()), entry(3, a())], None), "its entries belong to different objects"),
        (rep_op(1, vec![long_answer], None), "the answer to its request is too long"),
        (rep_op(1, vec![entry(2, a())], Some(Blob::from(Bytes::from_static(b"change")))), "format 99"),
        (
            rep_op(1, vec![entry(2, a())], Some(Blob::from(Bytes::from(too_many_entries)))),
            "the record of a change",
        ),
        (rep_op(1, vec![entry(2, object(4, "a"))], None), "an object that the group cannot have"),
        (rep_op(1, vec![entry(2, long)], None), "an object that the group cannot have"),
        (redo(2, vec![entry(2, a())]), "its entries are not in order"),
        (redo(1, vec![]), "its entries are not in order"),
        (redo(1, vec![entry(2, a()), entry(3, object(3, "b"))]), "its entries are not in order"),
        (redo(1, vec![entry(2, object(4, "a"))]), "an object that the group cannot have"),
        (activated(a(), vec![entry(3, a()), entry(2, a())]), "what it took back is not in order"),
        (activated(a(), vec![entry(2, object(3, "b"))]), "what it took back is not in order"),
        (log(segment(3, vec![entry(3, a()), entry(2, a())])), "its log is not in order"),
        (log(segment(9, vec![entry(2, a())])), "its log is not in order"),
        (
            group(Body::Info {
                info: cairn_pg::PgInfo::new(PgId { seed: 2, ..PG }, Epoch(1), Epoch(1)),
                leases: Vec::new(),
            }),
            "its info is of another group",
        ),
    ] {
        let said = refusal(Lane::Client, message);
        assert!(said.contains(why), "{said}");
    }
    let (from, next) = (Progress::Data(4096), Some(Progress::Data(4096)));
    let piece = Piece { from, next, data: Blob::default(), bases: Vec::new() };
    let push = Body::Push { object: a(), version: v(1), piece };
    assert!(refusal(Lane::Recovery, group(push)).contains("ends before it begins"));
    assert!(refusal(Lane::Control, group(Body::QueryInfo)).contains("control lane"));
    let message = GroupMessage::new(1, PG, Message { epoch: Epoch(1), body: Body::QueryInfo });
    let of_shard = GroupMessage { to: cairn_types::ShardId(1), ..message.clone() }.into_frame().unwrap();
    assert!(from_frame(Lane::Client, of_shard).unwrap_err().to_string().contains("about a shard"));
    let stray = Frame::new(&message, Payload::of(0, Bytes::from_static(b"stray"))).unwrap();
    assert!(matches!(from_frame(Lane::Client, stray), Err(PeerMessageError::StrayPayload { len: 5 })));
    let other = Frame::new(&cairn_wire::KeepAlive {}, Payload::none()).unwrap();
    assert!(matches!(from_frame(Lane::Control, other), Err(PeerMessageError::Kind(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Damaged bytes of every kind decode to an error or to a message with a unique encoding, and never cause
    /// a panic.
    #[test]
    fn decoders_bear_anything(
        kind in 0..KINDS.len(),
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        cut in any::<prop::sample::Index>(),
        is_cut in any::<bool>(),
    ) {
        let entry = &KINDS[kind];
        let mut bytes = (entry.sample)().to_vec();
        for (at, byte) in edits {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if is_cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        if let Ok(again) = (entry.round_trip)(&bytes)
            && bytes[..2] == [entry.version, entry.oldest_reader]
        {
            prop_assert_eq!(&again[..], &bytes[..]);
        }
    }
}

#[test]
fn a_fast_write_is_checked_like_its_general_form() {
    use cairn_osd::core::{Durable, Inline, WriteHeader};
    let text = |bytes: &[u8]| Inline::of(bytes).unwrap();
    let (epoch, version, zero) = (Epoch(4), v(2), v(0));
    let order = cairn_pg::Order {
        epoch,
        follows: v(1),
        version,
        prior_version: zero,
        trim_to: zero,
        committed_to: zero,
    };
    let good = WriteHeader {
        pgid: PG,
        order,
        request: cairn_wire::RequestId { client: 1, incarnation: 0, tid: 1 },
        answered_below: 0,
        offset: 0,
        size_before: 0,
        info: Default::default(),
        hash: 7,
        namespace: text(b""),
        name: text("ä".as_bytes()),
        result: text(b"answer"),
    };
    let data = Payload::of(0, vec![5; 4096].into()).segments()[0].clone();
    let write = |header| PeerMessage::Write { seq: 9, header, data: data.clone(), coded: None };
    let durable = |count| PeerMessage::Durable {
        seq: 9,
        writes: vec![Durable { pgid: PG, epoch, version }; count].into(),
    };
    for message in [write(good), group(good.to_message(data.clone(), None).body), durable(Durable::COUNT_MAX)]
    {
        assert_eq!(from_frame(Lane::Client, to_frame(message.clone()).unwrap()).unwrap(), message);
        assert!(refusal(Lane::Recovery, message).contains("lane"));
    }
    for (message, why) in [
        (write(WriteHeader { order: cairn_pg::Order { follows: version, ..order }, ..good }), "not in order"),
        (
            write(WriteHeader { order: cairn_pg::Order { version: v(u64::MAX), ..order }, ..good }),
            "not in order",
        ),
        (write(WriteHeader { name: text(&[0xff]), ..good }), "an object that the group cannot have"),
        (write(WriteHeader { offset: u64::MAX, ..good }), "not one range of an object"),
        (write(WriteHeader { size_before: u64::MAX, ..good }), "not one range of an object"),
        (durable(Durable::COUNT_MAX + 1), "too many replies"),
    ] {
        assert!(refusal(Lane::Client, message).contains(why), "{why}");
    }
}
