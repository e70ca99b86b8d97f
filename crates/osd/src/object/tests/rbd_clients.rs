//! What only RBD clients ask of the class `rbd`.

use super::classes::{HEAD, args, call, image, number, strings};
use super::harness::{Cluster, hex, object};
use bytes::Bytes;
use cairn_types::{PoolId, SnapId};
use cairn_wire::op::{OpKind, SnapContext};
use cairn_wire::rbd::object_map::{
    EXISTS, EXISTS_CLEAN, HAS_PARENT, KEEPER, NONE, OBJECTS, ObjectMap, SINCE,
};
use cairn_wire::rbd::{MIRROR, ParentSpec, ROLLBACK};
use cairn_wire::{ErrorCode, Payload};

fn cluster() -> Cluster {
    Cluster { is_ceph: true, ..Cluster::new() }
}

fn snap(name: &str, id: u64) -> Bytes {
    args(|out| _ = out.string(name).u64(id))
}

#[test]
fn deep_flatten_detaches_snapshots_too() {
    let mut cluster = cluster();
    let header = image(&mut cluster);
    let parent =
        ParentSpec { pool: PoolId(1), namespace: String::new(), image: "1a".into(), snap: SnapId(3) };
    // The first byte of this overlap looks like the start of an optional number.
    let attach = args(|out| {
        parent.encode(out);
        out.u64(0x1001).u8(0);
    });
    cluster.answer(&header, "rbd.parent_attach", attach.clone());
    assert_eq!(cluster.call(&header, "rbd.parent_attach", attach).code, ErrorCode::EXIST);
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(0), "a clone of format 1");
    cluster.answer(&header, "rbd.snapshot_add", snap("s", 4));
    assert_eq!(cluster.answer(&header, "rbd.parent_overlap_get", number(4)), hex("01 0110000000000000"));
    cluster.answer(&header, "rbd.parent_detach", "");
    assert_eq!(cluster.answer(&header, "rbd.parent_overlap_get", number(4)), hex("00"));
    assert_eq!(cluster.answer(&header, "rbd.parent_get", ""), args(|out| ParentSpec::none().encode(out)));
}

#[test]
fn a_snapshot_in_the_trash_frees_its_name() {
    let mut cluster = cluster();
    let header = image(&mut cluster);
    cluster.answer(&header, "rbd.snapshot_add", snap("s", 4));
    cluster.answer(&header, "rbd.snapshot_trash_add", number(4));
    assert_eq!(cluster.call(&header, "rbd.snapshot_trash_add", number(4)).code, ErrorCode::EXIST);
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(8));
    cluster.answer(&header, "rbd.snapshot_add", snap("s", 5));
    cluster.answer(&header, "rbd.snapshot_remove", number(4));
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(0));
    assert_eq!(cluster.call(&header, "rbd.snapshot_add", snap("s", 6)).code, ErrorCode::EXIST);
}

#[test]
fn mirrors_and_half_rollbacks_cannot_be_written() {
    let mut cluster = cluster();
    let header = image(&mut cluster);
    let mirror = |next: &str| {
        args(|out| _ = out.section(1, 1, |out| _ = out.string("a").string("b").string(next).u64(0).u8(0)))
    };
    for (key, value, bit, pool) in [
        (MIRROR, mirror("c"), 1 << 62, i64::MAX),
        (MIRROR, mirror(""), 1 << 10, -1),
        (ROLLBACK, number(1), 1 << 62, i64::MAX),
    ] {
        cluster.ok(&header, OpKind::OmapSet { entries: vec![(key.into(), value)].into() });
        assert_eq!(cluster.answer(&header, "rbd.get_data_pool", ""), number(pool as u64));
        let mut incompatible = |read_only| {
            cluster
                .answer(&header, "rbd.get_features", args(|out| _ = out.u64(HEAD).u8(read_only)))
                .slice(8..)
        };
        assert_eq!((incompatible(0), incompatible(1)), (number(0x3d | bit), number(1)));
    }
}

#[test]
fn an_object_is_copied_up_once_from_any_number_of_extents() {
    let mut cluster = cluster();
    for count in [0, 3, 2_000] {
        let data = object(&format!("rbd_data.1.{count}"));
        let input = args(|out| {
            out.u32(count);
            (0..count).for_each(|n| _ = out.u64(u64::from(n) * 2048 + 1024).u64(1024));
            out.bytes(&vec![7; count as usize * 1024]);
        });
        cluster.answer(&data, "rbd.sparse_copyup", input);
        assert!(cluster.call(&data, "rbd.copyup", "other").change.is_none());
        assert!(cluster.content(&data) == [[0; 1024], [7; 1024]].concat().repeat(count as usize));
    }
}

#[test]
fn sparsify_frees_zeros_once() {
    let (mut cluster, data) = (cluster(), object("rbd_data.1.0"));
    let content = [[0; 4096], [7; 4096], [0; 4096]].concat();
    let sparsify = args(|out| _ = out.u64(4096).u8(1));
    cluster.write(&data, 0, content.clone());
    cluster.answer(&data, "rbd.sparsify", sparsify.clone());
    assert!(cluster.content(&data) == content[..8192]);
    assert_eq!(cluster.ok(&data, OpKind::SparseRead { offset: 0, len: 0 }).data.len(), 4096);
    assert!(cluster.call(&data, "rbd.sparsify", sparsify.clone()).change.is_none());
    cluster.write(&data, 4096, vec![0; 4096]);
    cluster.answer(&data, "rbd.sparsify", sparsify);
    assert!(!cluster.state(&data).exists);
}

#[test]
fn a_deletion_counts_as_a_write_since_a_snapshot() {
    let (mut cluster, data) = (cluster(), object("rbd_data.1.0"));
    let written = |cluster: &mut Cluster, seq| {
        cluster.call(&data, "rbd.assert_snapc_seq", args(|out| _ = out.u64(seq).u8(1))).code
    };
    assert_eq!(written(&mut cluster, 0), ErrorCode::RANGE);
    cluster.write(&data, 0, "x");
    assert_eq!([0, 5].map(|seq| written(&mut cluster, seq)), [ErrorCode::OK, ErrorCode::RANGE]);
    cluster.snaps = SnapContext { seq: 5, ids: vec![SnapId(5)].into(), since: 0 };
    cluster.ok(&data, OpKind::Delete);
    assert_eq!([5, 6].map(|seq| written(&mut cluster, seq)), [ErrorCode::OK, ErrorCode::RANGE]);
}

#[test]
fn a_namespace_with_images_stays_open() {
    let (mut cluster, directory) = (cluster(), object("rbd_directory"));
    cluster.answer(&directory, "rbd.dir_state_set", hex("00"));
    cluster.answer(&directory, "rbd.dir_add_image", strings(&["a", "1"]));
    assert_eq!(cluster.call(&directory, "rbd.dir_state_set", hex("01")).code, ErrorCode::BUSY);
    cluster.answer(&directory, "rbd.dir_remove_image", strings(&["a", "1"]));
    cluster.answer(&directory, "rbd.dir_state_set", hex("01"));
    assert_eq!(cluster.call(&directory, "rbd.dir_state_assert", hex("00")).code, ErrorCode::NOENT);
}

#[test]
fn the_map_of_64_tib_is_saved_and_loaded() {
    let (mut cluster, map) = (cluster(), object("rbd_object_map.1"));
    let bytes = ObjectMap::new(1 << 24, NONE).encode(false);
    cluster.answer(&map, "rbd.object_map_save", bytes.clone());
    assert!(cluster.answer(&map, "rbd.object_map_load", "") == bytes);
}

#[test]
fn a_locked_map_is_cut_to_the_image_and_its_rollback_marks_all_objects() {
    let (mut cluster, map) = (cluster(), object("rbd_object_map.1"));
    cluster.write(&map, 0, ObjectMap::new(9, EXISTS_CLEAN).encode(true));
    for name in [KEEPER, SINCE, OBJECTS] {
        cluster.ok(&map, OpKind::SetXattr { name: name.into(), value: number(5) });
    }
    cluster.ok(&map, OpKind::SetXattr { name: HAS_PARENT.into(), value: hex("00") });
    let lock = args(|out| _ = out.section(1, 1, |out| _ = out.string("rbd_lock").u8(1).put(&[0; 21])));
    cluster.answer(&map, "lock.lock", lock.clone());
    let state = cluster.state(&map);
    assert_eq!([KEEPER, SINCE, OBJECTS].map(|name| state.xattr(name)), [Some(&Bytes::new()), None, None]);
    let clean = ObjectMap::new(5, EXISTS_CLEAN).encode(true);
    assert_eq!(cluster.content(&map), clean);
    let ops = vec![call("lock", "assert_locked", lock), OpKind::WriteFull { len: clean.len() as u64 }.into()];
    assert_eq!(cluster.run(&map, ops, Payload::of(0, clean)).code, ErrorCode::OK);
    assert_eq!(cluster.content(&map), ObjectMap::new(5, EXISTS).encode(true));
}

#[test]
fn a_native_clone_is_not_written_while_a_snapshot_shows_more_of_the_parent() {
    let (mut cluster, header) = (Cluster::new(), object("rbd_header.1"));
    let parent =
        ParentSpec { pool: PoolId(1), namespace: String::new(), image: "1a".into(), snap: SnapId(3) };
    let attach = args(|out| {
        parent.encode(out);
        out.u8(1).u64(8192);
    });
    cluster.answer(&header, "rbd.create", args(|out| _ = out.u64(8192).u8(22).u64(0x1d).string("p")));
    cluster.answer(&header, "rbd.parent_attach", attach);
    cluster.answer(&header, "rbd.snapshot_add", snap("s", 4));
    cluster.is_ceph = true;
    let is_refused = |cluster: &mut Cluster, read_only| {
        cluster.answer(&header, "rbd.get_features", args(|out| _ = out.u64(HEAD).u8(read_only)))[15] != 0
    };
    assert!(!is_refused(&mut cluster, 0));
    assert_eq!(cluster.call(&header, "rbd.parent_detach", "").code, ErrorCode::BUSY);
    cluster.answer(&header, "rbd.set_size", number(4096));
    assert!(is_refused(&mut cluster, 0) && !is_refused(&mut cluster, 1));
    cluster.answer(&header, "rbd.snapshot_remove", number(4));
    assert!(!is_refused(&mut cluster, 0));

    // Once it was locked without snapshots, it is like a clone of RBD.
    let lock = args(|out| _ = out.section(1, 1, |out| _ = out.string("rbd_lock").u8(1).put(&[0; 21])));
    cluster.answer(&header, "lock.lock", lock);
    cluster.answer(&header, "rbd.snapshot_add", snap("t", 5));
    cluster.answer(&header, "rbd.parent_detach", "");
    assert!(!is_refused(&mut cluster, 0));
}
