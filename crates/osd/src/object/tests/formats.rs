//! Stored and sent formats, to the byte. Arbitrary input makes decoders return errors, never panic.

use super::harness::{Cluster, PG, hex, object};
use crate::object::state::{encode_snaps, encode_watchers};
use crate::object::{BadChange, BadObject, Info, ObjectState, Shared, apply, encode_version, pack, unpack};
use bytes::Bytes;
use cairn_pg::{Blob, Piece, Progress, Version};
use cairn_store::{Edit, Stat, Transaction};
use cairn_types::{EntityAddr, Epoch, SnapId, Timestamp};
use cairn_wire::op::{Op, OpKind, WatchAction, Watcher};
use cairn_wire::{Payload, Segment};
use proptest::prelude::*;

const VERSION: Version = Version { epoch: Epoch(3), version: 0x0102 };

#[test]
fn the_attributes_of_an_object_are_these_bytes() {
    assert_eq!(encode_version(VERSION), hex("03000000 0201000000000000"));
    let info = Info {
        user_version: 5,
        mtime: Timestamp(0x0102),
        expected_object_len: 4 << 20,
        expected_write_len: 4096,
        snap_seq: 6,
    };
    let expected =
        hex("02 0500000000000000 0201000000000000 0000400000000000 0010000000000000 0600000000000000");
    assert_eq!(info.encode_with(None)[..], expected);
    let watcher =
        |addr: &str| Watcher { client: 7, cookie: 9, addr: addr.parse().unwrap(), timeout_ms: 30_000 };
    let expected = hex(
        "01 02000000
         0700000000000000 0900000000000000 30750000 1100000000000000 0000 04 0a000001
         0700000000000000 0900000000000000 30750000 1100000000000000 921a 06 fd000000000000000000000000000001",
    );
    let watchers = [watcher("10.0.0.1:0/17"), watcher("[fd00::1]:6802/17")];
    assert_eq!(encode_watchers(&watchers), expected);
    let snaps = hex("01 5401000000000000 02000000 04 cf02");
    assert_eq!(encode_snaps(&[SnapId(340), SnapId(336), SnapId(1)]), snaps);
    let snaps = encode_snaps(&[SnapId(9), SnapId(3)]);
    let xattrs = [
        ("_v", encode_version(VERSION)),
        ("_i", info.encode_with(None).to_vec().into()),
        ("_c", snaps),
        ("_w", expected),
        (".user", Bytes::from_static(b"x")),
    ];
    let xattrs = xattrs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let stat = Stat { size: 1, xattrs, has_omap: false, omap_header: Bytes::new() };
    let state = ObjectState::from_stored(Some(stat.clone())).unwrap();
    assert_eq!((state.stored_version(), *state.info()), (VERSION, info));
    assert_eq!(state.watchers(), watchers);
    assert_eq!(state.snaps(), [SnapId(9), SnapId(3)]);
    assert_eq!(state.xattr("user"), Some(&Bytes::from_static(b"x")));
    for (name, error) in
        [("_v", BadObject::Missing { name: "_v" }), ("_i", BadObject::Missing { name: "_i" })]
    {
        let mut stat = stat.clone();
        stat.xattrs.remove(name);
        assert_eq!(ObjectState::from_stored(Some(stat)), Err(error));
    }
    let mut stat = stat;
    stat.xattrs.insert("_x".to_owned(), Bytes::new());
    assert_eq!(ObjectState::from_stored(Some(stat)), Err(BadObject::Unknown { name: "_x".to_owned() }));
}

/// Change with a step of every kind.
fn every_step() -> Blob {
    let mut cluster = Cluster::new();
    let id = object("object");
    cluster.write(&id, 0, vec![1; 8192]);
    let entries = vec![(Bytes::from_static(b"k"), Bytes::from_static(b"v"))];
    let ops: Vec<Op> = [
        OpKind::Delete,
        OpKind::Create { exclusive: false },
        OpKind::Write { offset: 4096, len: 4096 },
        OpKind::Zero { offset: 1, len: 2 },
        OpKind::Truncate { size: 5000 },
        OpKind::SetXattr { name: "a".to_owned(), value: Bytes::from_static(b"b") },
        OpKind::RemoveXattr { name: "a".to_owned() },
        OpKind::OmapSet { entries: entries.clone().into() },
        OpKind::OmapRemove { keys: vec![Bytes::from_static(b"k")].into() },
        OpKind::OmapClear,
        OpKind::OmapSetHeader { value: Bytes::from_static(b"h") },
        OpKind::Watch { cookie: 9, action: WatchAction::Watch { timeout_ms: 30_000 } },
    ]
    .map(Op::from)
    .into();
    let payload = Payload::of(4096, vec![2; 4096].into());
    cluster.run(&id, ops, payload).change.unwrap()
}

#[test]
fn a_change_is_these_bytes() {
    let change = every_step();
    let expected = hex("01 00
         0c
         01
         02 0010000000000000 00100000
         03 0100000000000000 0200000000000000
         04 8813000000000000
         05 0200 2e61 01000000 62
         06 0200 2e61
         07 01000000 01000000 6b 01000000 76
         08 01000000 01000000 6b
         0a
         0b 01000000 68
         05 0200 5f77 28000000
            01 01000000 0410000000000000 0900000000000000 30750000 0807060504030201 0000 04 0a010203
         05 0200 5f69 29000000
            02 6600000000000000 0068e5cf8b010000 0000000000000000 0000000000000000 0000000000000000");
    assert_eq!(change.meta, expected);
    let mut transaction = Transaction::default();
    apply(&change, PG, &[(object("o"), Some(VERSION))], &mut transaction).unwrap();
    let sums: Vec<_> = transaction.edits().filter(|edit| matches!(edit, Edit::Write { .. })).collect();
    // The client's data and checksum, not copies.
    let Edit::Write { data, checksums, .. } = sums[0] else { panic!() };
    assert_eq!(data.as_ptr(), change.data.segments()[0].data().as_ptr());
    assert_eq!(*checksums, Some([crc32fast::hash(&[2; 4096])].as_slice().into()));
    let Some(Edit::SetXattrs(last)) = transaction.edits().last() else { panic!() };
    assert_eq!(last.iter().map(|(name, _)| &**name).collect::<Vec<_>>(), ["_w", "_i", "_v"]);
}

fn packed() -> Blob {
    let xattrs = [("_v", encode_version(VERSION)), (".a", Bytes::from_static(b"b"))];
    let xattrs = xattrs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let stat = Stat { size: 9000, xattrs, has_omap: false, omap_header: Bytes::from_static(b"h") };
    let read = |len: usize| cairn_store::ReadData { data: vec![7; len].into(), checksums: Vec::new() };
    let omap = [(Bytes::from_static(b"k"), Bytes::from_static(b"v"))];
    let shared = Shared { clone: SnapId(7), ranges: vec![(0, 4096)] };
    pack(&stat, &Progress::START, &[(0, 4096), (8192, 808)], &[read(4096), read(808)], &omap, &shared)
        .unwrap()
}

#[test]
fn a_packed_piece_is_these_bytes() {
    let expected = hex("03 01 2823000000000000
         01000000 02000000 2e61 01000000 62
         01000000 68
         01000000 01000000 6b 01000000 76
         02000000 0000000000000000 00100000 0020000000000000 28030000
         0700000000000000 01000000 0000000000000000 00100000");
    assert_eq!(packed().meta, expected);
    // A later piece has only its part of the content.
    let stat = Stat {
        size: 9000,
        xattrs: Default::default(),
        has_omap: false,
        omap_header: Bytes::from_static(b"h"),
    };
    let omap = [(Bytes::from_static(b"k"), Bytes::from_static(b"v"))];
    let later =
        pack(&stat, &Progress::Omap(Bytes::from_static(b"j")), &[], &[], &omap, &Shared::default()).unwrap();
    let expected =
        hex("03 00 2823000000000000 01000000 01000000 6b 01000000 76 00000000 0000000000000000 00000000");
    assert_eq!(later.meta, expected);
    // It also tells of lost parts.
    let stat = Stat { xattrs: [("_l".to_owned(), Bytes::from_static(b"lost"))].into(), ..stat };
    let later =
        pack(&stat, &Progress::Omap(Bytes::from_static(b"j")), &[], &[], &[], &Shared::default()).unwrap();
    assert_eq!(
        later.meta,
        hex("03 02 2823000000000000 04000000 6c6f7374 00000000 00000000 0000000000000000 00000000")
    );
}

#[test]
fn what_does_not_belong_together_is_refused() {
    let change = every_step();
    let (pg, id) = (PG, object("o"));
    let mut out = Transaction::default();
    let mut run = |change: &Blob, version| {
        let result = apply(change, pg, &[(id.clone(), version)], &mut out);
        assert!(result.is_ok() || out.ops.is_empty());
        out.ops.clear();
        result
    };
    assert_eq!(run(&change, None), Err(BadChange::Gone));
    let bare = Blob { data: Payload::none(), ..change.clone() };
    assert_eq!(run(&bare, Some(VERSION)), Err(BadChange::Data { expected: 4096 }));
    let mut more = change.clone();
    more.data.push(Segment::new(0, Bytes::from_static(b"x")).unwrap());
    assert_eq!(run(&more, Some(VERSION)), Err(BadChange::Data { expected: 0 }));
    let other = Blob::from(hex("02 00"));
    assert_eq!(run(&other, Some(VERSION)), Err(BadChange::Format { found: 2 }));
    for bytes in ["", "01", "0102", "0100ff", "010002", "010004ffffffffffffffff"] {
        assert_eq!(run(&Blob::from(hex(bytes)), Some(VERSION)), Err(BadChange::Malformed), "{bytes}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn bad_bytes_are_an_error_and_leave_nothing(
        noise in proptest::collection::vec(any::<u8>(), 0..80),
        is_packed in any::<bool>(),
        at in 0usize..400,
        flip in any::<u8>(),
        cut in 0usize..400,
    ) {
        static CHANGE: std::sync::OnceLock<Blob> = std::sync::OnceLock::new();
        let good = if is_packed { packed() } else { CHANGE.get_or_init(every_step).clone() };
        let mut meta = good.meta.to_vec();
        let place = at % meta.len();
        meta[place] ^= flip;
        meta.truncate(cut.max(1));
        let mut seeded = vec![1, 0];
        seeded.extend_from_slice(&noise);
        for meta in [meta, noise, seeded] {
            let blob = Blob { meta: meta.into(), data: good.data.clone() };
            for version in [None, Some(VERSION)] {
                let mut out = Transaction::default();
                let result = apply(&blob, PG, &[(object("o"), version)], &mut out);
                prop_assert!(result.is_ok() || out.ops.is_empty());
            }
            for next in [None, Some(Progress::Omap(Bytes::from_static(b"k")))] {
                let piece = Piece { next, ..Piece::whole(blob.clone()) };
                let mut out = Transaction::default();
                let result = unpack(&piece, PG, &object("o"), VERSION, &mut out);
                prop_assert!(result.is_ok() || out.ops.is_empty());
            }
        }
    }

    /// An attribute is damaged if it is cut short, is too long, or has an unknown version.
    #[test]
    fn damaged_attributes_are_an_error(which in 0..4_usize, how in 0..3, noise in 1..=u8::MAX) {
        let addr = EntityAddr { socket: ([10, 0, 0, 1], 6800).into(), nonce: 1 };
        let watcher = Watcher { client: 1, cookie: 2, addr, timeout_ms: 30_000 };
        let sound = [
            ("_i", Info::default().encode_with(None).to_vec().into()),
            ("_c", encode_snaps(&[SnapId(900), SnapId(3)])),
            ("_w", encode_watchers(&[watcher])),
            // It has no version.
            ("_v", encode_version(VERSION)),
        ];
        let read = |xattrs: &[(&str, Bytes)]| {
            let xattrs = xattrs.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
            ObjectState::from_stored(Some(Stat { size: 0, xattrs, has_omap: false, omap_header: Bytes::new() }))
        };
        prop_assert!(read(&sound).is_ok());
        let (name, mut value) = (sound[which].0, sound[which].1.to_vec());
        match how {
            0 if name != "_v" => value[0] ^= noise,
            1 => value.push(noise),
            _ => value.truncate(usize::from(noise) % value.len()),
        }
        let mut damaged = sound;
        damaged[which].1 = value.into();
        prop_assert_eq!(read(&damaged).err(), Some(BadObject::Malformed { name }));
    }
}
