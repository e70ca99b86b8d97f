//! Blocks that no replica has, in snapshots and parents.

use crate::images::dependants::{fill, with_clone};
use crate::images::pool::MemPool;
use crate::images::{ALONE, BLOCK, block, content, run};
use cairn_client::ObjectIo;
use cairn_client::image::*;
use cairn_wire::Payload;
use cairn_wire::ceph::Writer;
use cairn_wire::op::{OpFlags, OpKind};

async fn unreadable(image: &Image<MemPool>) -> Vec<u64> {
    let mut found = Vec::new();
    for at in 0..image.size() / BLOCK {
        found.extend(image.read(at * BLOCK, BLOCK).await.is_err().then_some(at));
    }
    found
}

#[test]
fn a_clone_lacks_only_the_blocks_that_its_parent_has_lost() {
    for name in ["web", "grandchild"] {
        run(async {
            let (pools, io, golden) = with_clone().await;
            let web = Image::open(&io, "web", ALONE).await.unwrap();
            web.create_snapshot("s").await.unwrap();
            web.close().await.unwrap();
            clone(&io, "web", "s", &io, "grandchild").await.unwrap();
            let prefix = info(&golden, "debian").await.unwrap().object_prefix;
            // An object has two blocks.
            for object in 0..5 {
                pools.lose(&format!("{prefix}.{object:016x}"), BLOCK as u32);
            }
            let image = Image::open(&io, name, ALONE).await.unwrap();
            image.write(0, block(2)).await.unwrap();
            image.write(3 * BLOCK, block(3)).await.unwrap();
            image.discard(4 * BLOCK, BLOCK).await.unwrap();
            image.discard(7 * BLOCK, BLOCK).await.unwrap();
            assert_eq!(unreadable(&image).await, [1, 5, 9]);
            image.flatten(|_, _| {}).await.unwrap();
            assert_eq!(unreadable(&image).await, [1, 5, 9]);
            for at in [1, 5, 9] {
                image.write(at * BLOCK, block(4)).await.unwrap();
            }
            assert!(
                content(&image).await == [2, 4, 1, 3, 0, 4, 1, 0, 1, 4, 1, 1, 1, 1, 1, 1].map(block).concat()
            );
        });
    }
}

#[test]
fn all_snapshots_that_share_a_version_are_named() {
    run(async {
        let (pools, _, golden) = with_clone().await;
        fill(&golden, "debian", 2, "monday").await;
        let image = Image::open(&golden, "debian", ALONE).await.unwrap();
        for snap in ["tuesday", "removed"] {
            image.create_snapshot(snap).await.unwrap();
        }
        image.write(0, block(3)).await.unwrap();
        image.create_snapshot("friday").await.unwrap();
        image.remove_snapshot("removed").await.unwrap();
        let mut names = Vec::new();
        for version in pools.versions(&format!("{}.{:016x}", image.info().object_prefix, 0)) {
            names.push(lost_snapshots(&golden, &version).await.unwrap().join(" "));
        }
        assert_eq!(names, ["s", "monday tuesday", "friday"]);
    });
}

#[test]
fn only_ordered_ranges_of_a_new_object_can_be_marked_as_lost() {
    run(async {
        let (_, io, _) = with_clone().await;
        let mark = async |ranges: &[(u64, u64)]| {
            let mut input = Writer::default();
            input.u32(ranges.len() as u32);
            ranges.iter().for_each(|(offset, len)| _ = input.u64(*offset).u64(*len));
            let set =
                OpKind::Call { class: "cairn".into(), method: "lost_set".into(), input: input.finish() };
            let ops = vec![OpKind::Create { exclusive: false }.into(), set.into()];
            io.operate("object", ops, Payload::none(), OpFlags::default()).await.is_ok()
        };
        let many: Vec<_> = (0..7_297).map(|at| (4 * at, 3)).collect();
        for ranges in [&[][..], &[(0, 0)], &[(0, 9), (8, 1)], &[(1, u64::MAX)], &many] {
            assert!(!mark(ranges).await, "{ranges:?}");
        }
        assert!(mark(&many[1..]).await);
        assert!(!mark(&[(0, 1)]).await, "it exists");

        // The attributes are full, so only a change that splits no range is accepted.
        let change = async |op: OpKind, data| {
            io.operate("object", vec![op.into()], data, OpFlags::default()).await.is_ok()
        };
        let write = async |offset, len| {
            change(OpKind::Write { offset, len }, Payload::of(offset, vec![1; len as usize].into())).await
        };
        assert!(!write(5, 1).await);
        assert!(!change(OpKind::Zero { offset: 5, len: 1 }, Payload::none()).await);
        assert!(!change(OpKind::SetXattr { name: "a".into(), value: "b".into() }, Payload::none()).await);
        assert!(write(8, 3).await && write(5, 1).await);
    });
}

#[test]
fn a_clone_whose_parent_has_lost_its_header_can_only_be_removed() {
    run(async {
        let (_pools, io, golden) = with_clone().await;
        let header = format!("rbd_header.{}", id_of(&golden, "debian").await.unwrap());
        golden
            .operate(&header, vec![OpKind::Delete.into()], Payload::none(), OpFlags::default())
            .await
            .unwrap();
        assert_eq!(images_with(&io, &|_, _| false).await.unwrap()[0].0, "web");
        assert!(Image::open(&io, "web", ALONE).await.is_err());
        remove(&io, "web", |_, _| {}).await.unwrap();
        assert!(!list(&io).await.unwrap().contains(&"web".to_owned()));
    });
}
