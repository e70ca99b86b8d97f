//! Methods of class `rbd` for snapshots and clones: the stored bytes, and the rules.

use super::classes::{HEAD, args, image, number, omap, strings};
use super::harness::{Cluster, hex};
use bytes::Bytes;
use cairn_types::{ObjectKey, SnapId, Timestamp};
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Reader, Writer};
use cairn_wire::rbd::{Child, ParentSpec, Snapshot};

fn add(name: &str, id: u64) -> Bytes {
    args(|out| {
        out.string(name).u64(id).section(1, 1, |out| _ = out.u32(0));
    })
}

fn value(cluster: &Cluster, header: &ObjectKey, key: &str) -> Option<Bytes> {
    omap(cluster, header).into_iter().find(|(found, _)| found == key).map(|(_, value)| value)
}

#[test]
fn a_snapshot_keeps_what_the_image_was() {
    let mut cluster = Cluster::new();
    let header = image(&mut cluster);
    let cluster = &mut cluster;
    cluster.answer(&header, "rbd.snapshot_add", add("snap1", 14));
    // Id, name, size, protection, flags, namespace, time, clones, no overlap with a parent.
    let stored = hex("0808 39000000 0e00000000000000 05000000736e617031 0000004000000000 00 0000000000000000
         0101 04000000 00000000 00d2496b80b2e60e 00000000 00");
    assert_eq!(value(cluster, &header, "snapshot_000000000000000e"), Some(stored));
    let info = hex(
        "0101 2f000000 0e00000000000000 0101 04000000 00000000 05000000736e617031 0000004000000000 00d2496b80b2e60e
         00000000",
    );
    assert_eq!(cluster.answer(&header, "rbd.snapshot_get", number(14)), info);
    cluster.answer(&header, "rbd.set_size", number(1 << 20));
    cluster.now = Timestamp(5_000);
    cluster.answer(&header, "rbd.snapshot_add", add("snap2", 16));
    assert_eq!(cluster.answer(&header, "rbd.get_size", number(14)), hex("16 0000004000000000"));
    assert_eq!(cluster.answer(&header, "rbd.get_size", number(16)), hex("16 0000100000000000"));
    let context = hex("1000000000000000 02000000 1000000000000000 0e00000000000000");
    assert_eq!(cluster.answer(&header, "rbd.get_snapcontext", ""), context);

    for (input, code) in [
        (add("snap1", 17), ErrorCode::EXIST),
        (add("snap3", 16), ErrorCode::EXIST),
        (add("snap3", 15), ErrorCode::STALE),
        (add("", 17), ErrorCode::INVAL),
        (add("snap3", HEAD), ErrorCode::INVAL),
        (hex("01"), ErrorCode::INVAL),
    ] {
        assert_eq!(cluster.call(&header, "rbd.snapshot_add", input).code, code);
    }
    let named = |id: u64, name: &str| args(|out| _ = out.u64(id).string(name));
    assert_eq!(cluster.call(&header, "rbd.snapshot_rename", named(14, "snap2")).code, ErrorCode::EXIST);
    assert_eq!(cluster.call(&header, "rbd.snapshot_rename", named(15, "x")).code, ErrorCode::NOENT);
    cluster.answer(&header, "rbd.snapshot_rename", named(14, "monday"));
    assert!(cluster.answer(&header, "rbd.snapshot_get", number(14)).ends_with(&info[info.len() - 20..]));

    let protect = |status: u8| args(|out| _ = out.u64(14).u8(status));
    cluster.answer(&header, "rbd.set_protection_status", protect(2));
    assert_eq!(cluster.answer(&header, "rbd.get_protection_status", number(14)), hex("02"));
    assert_eq!(cluster.call(&header, "rbd.set_protection_status", protect(3)).code, ErrorCode::INVAL);
    assert_eq!(cluster.call(&header, "rbd.snapshot_remove", number(14)).code, ErrorCode::BUSY);
    cluster.answer(&header, "rbd.set_protection_status", protect(0));
    cluster.answer(&header, "rbd.snapshot_remove", number(14));
    assert_eq!(cluster.call(&header, "rbd.snapshot_remove", number(14)).code, ErrorCode::NOENT);
    let context = hex("1000000000000000 01000000 1000000000000000");
    assert_eq!(cluster.answer(&header, "rbd.get_snapcontext", ""), context);

    cluster.answer(&header, "rbd.snapshot_set_limit", number(2));
    cluster.answer(&header, "rbd.snapshot_add", add("snap3", 20));
    assert_eq!(cluster.call(&header, "rbd.snapshot_add", add("snap4", 21)).code, ErrorCode::DQUOT);
    assert_eq!(cluster.call(&header, "rbd.snapshot_set_limit", number(1)).code, ErrorCode::RANGE);
    cluster.answer(&header, "rbd.snapshot_set_limit", number(u64::MAX));
    cluster.answer(&header, "rbd.snapshot_add", add("snap4", 21));
}

#[test]
fn an_image_has_thousands_of_snapshots() {
    let mut cluster = Cluster::new();
    let header = image(&mut cluster);
    let stored = |id: u64| {
        let (id, name, namespace) = (SnapId(id), format!("automatic-{id:060}"), vec![0; 4]);
        let (size, protection, flags, children, parent_overlap) = (1 << 30, 0, 0, 0, None);
        let created = Timestamp(0);
        let mut out = Writer::default();
        Snapshot { id, name, size, protection, flags, namespace, created, children, parent_overlap }
            .encode(&mut out);
        (Bytes::from(cairn_wire::rbd::snapshot_key(id)), out.finish())
    };
    for first in (1..=10_000).step_by(1000) {
        let entries: Vec<_> = (first..first + 1000).map(stored).collect();
        cluster.ok(&header, cairn_wire::op::OpKind::OmapSet { entries: entries.into() });
    }
    let seq = vec![("snap_seq".into(), Bytes::copy_from_slice(&10_000_u64.to_le_bytes()))];
    cluster.ok(&header, cairn_wire::op::OpKind::OmapSet { entries: seq.into() });
    let context = cluster.answer(&header, "rbd.get_snapcontext", "");
    assert_eq!(context[8..12], 10_000_u32.to_le_bytes());
    cluster.answer(&header, "rbd.snapshot_add", add("another", 10_001));
    let taken = cluster.call(&header, "rbd.snapshot_add", add(&format!("automatic-{:060}", 10_000), 10_002));
    assert_eq!(taken.code, ErrorCode::EXIST);
    cluster.answer(&header, "rbd.snapshot_remove", number(5_000));
}

/// Other versions do not maintain the keys by which snapshots are found by their names.
#[test]
fn a_name_is_taken_once_whoever_made_the_snapshots() {
    let mut cluster = Cluster::new();
    let header = image(&mut cluster);
    let key = cairn_wire::rbd::snap_name_key;
    let taken = |cluster: &mut Cluster, name: &str, id| {
        let code = cluster.call(&header, "rbd.snapshot_add", add(name, id)).code;
        assert_eq!(code, ErrorCode::EXIST, "{name}");
    };
    cluster.answer(&header, "rbd.snapshot_add", add("one", 2));
    assert_eq!(value(&cluster, &header, &key("one")), Some(Bytes::copy_from_slice(&2_u64.to_le_bytes())));
    taken(&mut cluster, "one", 3);
    let forget = vec![Bytes::from(cairn_wire::rbd::SNAP_NAMES), Bytes::from(key("one"))];
    cluster.ok(&header, cairn_wire::op::OpKind::OmapRemove { keys: forget.into() });
    taken(&mut cluster, "one", 3);
    cluster.answer(&header, "rbd.snapshot_add", add("two", 3));
    taken(&mut cluster, "one", 4);
    cluster.answer(&header, "rbd.snapshot_rename", args(|out| _ = out.u64(2).string("three")));
    taken(&mut cluster, "three", 4);
    cluster.answer(&header, "rbd.snapshot_add", add("one", 4));
    cluster.answer(&header, "rbd.snapshot_remove", number(3));
    assert_eq!(value(&cluster, &header, &key("two")), None);
    cluster.answer(&header, "rbd.snapshot_add", add("two", 5));
}

const PARENT: &str = "0200000000000000 00000000 0c000000313033353932663333663233 0e00000000000000";

#[test]
fn a_clone_and_its_parent_know_each_other() {
    let mut cluster = Cluster::new();
    let header = image(&mut cluster);
    let cluster = &mut cluster;
    cluster.answer(&header, "rbd.snapshot_add", add("before", 3));
    let attach = |overlap: u64, again: u8| {
        args(|out| _ = out.put(&hex("0101 24000000")).put(&hex(PARENT)).u8(1).u64(overlap).u8(again))
    };
    cluster.answer(&header, "rbd.parent_attach", attach(1 << 40, 0));
    // The parent cannot cover more than the image has.
    let stored = hex(&format!("0202 2d000000 {PARENT} 01 0000004000000000"));
    assert_eq!(value(cluster, &header, "parent"), Some(stored));
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(2));
    assert_eq!(cluster.answer(&header, "rbd.get_features", number(HEAD))[..8], *number(0x13d));
    assert_eq!(cluster.call(&header, "rbd.parent_attach", attach(1, 0)).code, ErrorCode::EXIST);

    // The image no longer needs its parent, but a snapshot does: deep-flatten is off.
    cluster.answer(&header, "rbd.set_features", args(|out| _ = out.u64(0).u64(0x20)));
    cluster.answer(&header, "rbd.snapshot_add", add("while", 4));
    cluster.answer(&header, "rbd.set_size", number(1 << 20));
    cluster.answer(&header, "rbd.parent_detach", "");
    assert_eq!(cluster.call(&header, "rbd.parent_detach", "").code, ErrorCode::NOENT);
    let overlap =
        |cluster: &mut Cluster, snap| cluster.answer(&header, "rbd.parent_overlap_get", number(snap));
    assert_eq!(overlap(cluster, HEAD), hex("00"));
    assert_eq!(overlap(cluster, 3), hex("00"));
    assert_eq!(overlap(cluster, 4), hex("01 0000004000000000"));
    let spec = ParentSpec::decode(&mut Reader::new(&cluster.answer(&header, "rbd.parent_get", ""))).unwrap();
    assert_eq!((spec.image.as_str(), spec.snap), ("103592f33f23", SnapId(14)));
    // A rollback brings it back.
    cluster.answer(&header, "rbd.parent_attach", attach(4096, 1));
    assert_eq!(overlap(cluster, HEAD), hex("01 0010000000000000"));
    cluster.answer(&header, "rbd.parent_detach", "");
    cluster.answer(&header, "rbd.snapshot_remove", number(4));
    assert_eq!(value(cluster, &header, "parent"), None);
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(0));
    assert_eq!(cluster.answer(&header, "rbd.get_features", number(HEAD))[..8], *number(0x1d));
}

#[test]
fn a_snapshot_with_clones_stays() {
    let mut cluster = Cluster::new();
    let header = image(&mut cluster);
    let cluster = &mut cluster;
    cluster.answer(&header, "rbd.snapshot_add", add("golden", 14));
    let child = |image: &str| {
        let child = Child { pool: cairn_types::PoolId(2), image: image.into(), namespace: String::new() };
        args(|out| child.encode(out.u64(14)))
    };
    assert_eq!(cluster.call(&header, "rbd.children_list", number(14)).code, ErrorCode::NOENT);
    cluster.answer(&header, "rbd.child_attach", child("1b"));
    cluster.answer(&header, "rbd.child_attach", child("10a"));
    assert_eq!(cluster.call(&header, "rbd.child_attach", child("1b")).code, ErrorCode::EXIST);
    let stored = hex("02000000 0201 13000000 0200000000000000 03000000313061 00000000
         0201 12000000 0200000000000000 020000003162 00000000");
    assert_eq!(value(cluster, &header, "snap_children_000000000000000e"), Some(stored.clone()));
    assert_eq!(cluster.answer(&header, "rbd.children_list", number(14)), stored);
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(1));
    assert_eq!(cluster.call(&header, "rbd.snapshot_remove", number(14)).code, ErrorCode::BUSY);
    cluster.answer(&header, "rbd.child_detach", child("1b"));
    assert_eq!(cluster.call(&header, "rbd.child_detach", child("1b")).code, ErrorCode::NOENT);
    cluster.answer(&header, "rbd.child_detach", child("10a"));
    assert_eq!(cluster.answer(&header, "rbd.op_features_get", ""), number(0));
    cluster.answer(&header, "rbd.snapshot_remove", number(14));
    assert_eq!(cluster.call(&header, "rbd.child_attach", child("1b")).code, ErrorCode::NOENT);
    assert_eq!(cluster.call(&header, "rbd.snapshot_rename", strings(&["x"])).code, ErrorCode::INVAL);
}
