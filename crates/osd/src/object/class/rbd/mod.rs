//! Class `rbd`: the stored metadata of images, their snapshots and their clones.

mod children;
mod clones;
mod data;
mod directory;
mod groups;
mod header;
mod metadata;
mod migration;
mod namespaces;
mod object_map;
mod snapshots;
mod trash;

pub use object_map::{begin_rollback, restored_map};

use super::{Answer, Call, Method, answer, large, nothing, reads, stored, writes};
use crate::object::work::{FBIG, Stop, fail};
use bytes::Bytes;
use cairn_wire::op::{CALL_LEN_MAX, OMAP_ENTRIES_MAX};
use cairn_wire::{ErrorCode, Segment};

pub const METHODS: &[Method] = &[
    writes("create", header::create),
    reads("get_size", header::get_size),
    writes("set_size", header::set_size),
    reads("get_features", header::get_features),
    writes("set_features", header::set_features),
    reads("get_flags", header::get_flags),
    writes("set_flags", header::set_flags),
    reads("get_object_prefix", header::get_object_prefix),
    reads("get_data_pool", header::get_data_pool),
    reads("get_stripe_unit_count", header::get_striping),
    writes("set_stripe_unit_count", header::set_striping),
    reads("get_create_timestamp", header::get_create_timestamp),
    reads("get_access_timestamp", header::get_access_timestamp),
    reads("get_modify_timestamp", header::get_modify_timestamp),
    writes("set_access_timestamp", header::set_access_timestamp),
    writes("set_modify_timestamp", header::set_modify_timestamp),
    reads("get_snapcontext", snapshots::get_context),
    reads("get_protection_status", snapshots::get_protection),
    writes("set_protection_status", snapshots::set_protection),
    reads("snapshot_get", snapshots::get),
    reads("get_snapshot_name", snapshots::get_name),
    writes("snapshot_trash_add", snapshots::trash_add),
    writes("snapshot_add", snapshots::add),
    writes("snapshot_remove", snapshots::remove),
    writes("snapshot_rename", snapshots::rename),
    reads("snapshot_get_limit", snapshots::get_limit),
    writes("snapshot_set_limit", snapshots::set_limit),
    reads("parent_get", clones::parent_get),
    reads("parent_overlap_get", clones::parent_overlap_get),
    writes("parent_attach", clones::parent_attach),
    writes("parent_detach", clones::parent_detach),
    writes("child_attach", clones::child_attach),
    writes("child_detach", clones::child_detach),
    reads("children_list", clones::children_list),
    reads("op_features_get", clones::op_features_get),
    writes("op_features_set", clones::op_features_set),
    writes("add_child", children::add),
    writes("remove_child", children::remove),
    reads("get_children", children::get),
    large(writes("copyup", data::copyup)),
    large(writes("sparse_copyup", data::sparse_copyup)),
    writes("sparsify", data::sparsify),
    writes("assert_snapc_seq", data::assert_snapc_seq),
    writes("migration_set", migration::set),
    writes("migration_set_state", migration::set_state),
    reads("migration_get", migration::get),
    writes("migration_remove", migration::remove),
    writes("namespace_add", namespaces::add),
    writes("namespace_remove", namespaces::remove),
    reads("namespace_list", namespaces::list),
    reads("dir_state_assert", namespaces::state_assert),
    writes("dir_state_set", namespaces::state_set),
    reads("get_all_features", header::get_all_features),
    reads("image_group_get", header::image_group_get),
    writes("image_group_add", groups::join),
    writes("image_group_remove", groups::leave),
    reads("group_dir_list", directory::dir_list),
    writes("group_dir_add", directory::dir_add_image),
    writes("group_dir_rename", directory::dir_rename_image),
    writes("group_dir_remove", directory::dir_remove_image),
    writes("group_image_set", groups::image_set),
    writes("group_image_remove", groups::image_remove),
    reads("group_image_list", groups::image_list),
    writes("group_snap_set", groups::snap_set),
    writes("group_snap_remove", groups::snap_remove),
    reads("group_snap_get_by_id", groups::snap_get),
    reads("group_snap_list", groups::snap_list),
    reads("group_snap_list_order", groups::snap_list_order),
    reads("get_id", directory::get_id),
    writes("set_id", directory::set_id),
    reads("dir_get_id", directory::dir_get_id),
    reads("dir_get_name", directory::dir_get_name),
    reads("dir_list", directory::dir_list),
    writes("dir_add_image", directory::dir_add_image),
    writes("dir_remove_image", directory::dir_remove_image),
    writes("dir_rename_image", directory::dir_rename_image),
    reads("metadata_get", metadata::get),
    reads("metadata_list", metadata::list),
    writes("metadata_set", metadata::set),
    writes("metadata_remove", metadata::remove),
    large(reads("object_map_load", object_map::load)),
    large(writes("object_map_save", object_map::save)),
    writes("object_map_snap_add", object_map::snap_add),
    large(writes("object_map_snap_remove", object_map::snap_remove)),
    writes("object_map_resize", object_map::resize),
    writes("object_map_update", object_map::update),
    writes("trash_add", trash::add),
    reads("trash_get", trash::get),
    reads("trash_list", trash::list),
    writes("trash_remove", trash::remove),
    writes("trash_state_set", trash::state_set),
    reads("mirror_mode_get", mirror_mode_get),
    reads("mirror_peer_list", not_mirrored),
    reads("mirror_image_get", not_mirrored),
    writes("mirror_image_remove", not_mirrored),
];

fn segment(offset: u64, bytes: Bytes) -> Result<Segment, Stop> {
    Segment::new(offset, bytes).map_err(|_| Stop::Fail(FBIG))
}

/// Checks an id: it must consist of letters and digits.
fn check_id(id: &str) -> Result<(), Stop> {
    if !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        Ok(())
    } else {
        fail(ErrorCode::INVAL)
    }
}

impl Call<'_, '_> {
    /// Omap entries whose keys begin with `prefix`, after the key `prefix` + `after`. Returns at most `max`
    /// (0: all that fit into an answer), without the prefix in their keys.
    fn entries(&mut self, prefix: &str, after: &str, max: u64) -> Result<Vec<(Bytes, Bytes)>, Stop> {
        let max = if max == 0 { u64::MAX } else { max };
        let mut found: Vec<(Bytes, Bytes)> = Vec::new();
        let mut cursor = Bytes::from(format!("{prefix}{after}"));
        let mut len = 0;
        loop {
            let want = (max - found.len() as u64).min(OMAP_ENTRIES_MAX.into()) as u32;
            let (page, more) = self.work.omap_range(&cursor, prefix.as_bytes(), want)?;
            let Some((last, _)) = page.last() else { return Ok(found) };
            cursor = last.clone();
            len += page.iter().map(|(key, value)| 8 + key.len() + value.len()).sum::<usize>();
            if len > CALL_LEN_MAX {
                return fail(ErrorCode::OVERFLOW);
            }
            found.extend(page.into_iter().map(|(key, value)| (key.slice(prefix.len()..), value)));
            if !more || found.len() as u64 >= max {
                return Ok(found);
            }
        }
    }
}

/// Always "disabled", since mirroring is not supported.
fn mirror_mode_get(_: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    answer(|out| _ = out.u32(0))
}

/// Always ENOENT, since mirroring is not supported.
fn not_mirrored(_: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    fail(ErrorCode::NOENT)
}
