//! The first change of an object of a clone, which copies the object from the parent.

use super::clones::ParentLink;
use super::data::Edit;
use super::layout::{Extent, data_ranges, is_zero};
use super::lost::mark_lost;
use super::names::data_object;
use super::{ImageError, Inner};
use crate::io::{At, ObjectIo};
use bytes::Bytes;
use cairn_types::subtract;
use cairn_wire::op::{OPS_MAX, Op, OpFlags, OpKind};
use cairn_wire::rbd::gaps::Parts;
use cairn_wire::{ErrorCode, Payload, Segment};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// The copies in flight, at most one for each object. This only saves work: OSDs refuse a second copy.
#[derive(Debug, Default)]
pub struct CopyUps {
    /// Each channel has the parts that are copied, and closes when its copy has ended.
    running: Mutex<BTreeMap<u64, watch::Receiver<Parts>>>,
    ended: AtomicU64,
}

/// The right to copy an object.
pub struct Turn<'a> {
    all: &'a CopyUps,
    object: u64,
    waiters: watch::Sender<Parts>,
}

impl Turn<'_> {
    /// Lets the writes to other parts of the object go on.
    pub fn limit_to(&self, parts: Parts) {
        self.waiters.send_replace(parts);
    }
}

impl CopyUps {
    /// Returns `None` if another copy of the object is in flight.
    pub fn begin(&self, object: u64, parts: Parts) -> Option<Turn<'_>> {
        let mut running = self.running.lock();
        let Entry::Vacant(entry) = running.entry(object) else { return None };
        let (waiters, end) = watch::channel(parts);
        entry.insert(end);
        Some(Turn { all: self, object, waiters })
    }

    /// Waits for the end of the object's copy, if one with any of these bytes is in flight.
    pub async fn wait_for(&self, object: u64, bytes: Range<u64>) {
        let running = self.running.lock().get(&object).cloned();
        if let Some(mut end) = running {
            let _closed = end.wait_for(|copied| !copied.touches(bytes.clone())).await.is_err();
        }
    }

    fn ended(&self) -> u64 {
        self.ended.load(Ordering::Acquire)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.all.ended.fetch_add(1, Ordering::AcqRel);
        self.all.running.lock().remove(&self.object);
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Changes an object that shows the parent's data if it does not exist.
    pub async fn edit_clone(
        &self,
        extent: Extent,
        edit: &Edit,
        at: At,
        parent: &ParentLink<I>,
        covered: u64,
    ) -> Result<(), ImageError> {
        let (_turn, ended_before) = loop {
            self.copy_ups.wait_for(extent.object, 0..u64::MAX).await;
            let ended_before = self.copy_ups.ended();
            if self.edit_existing(extent, edit, at.clone()).await? {
                return Ok(());
            }
            if let Some(turn) = self.copy_ups.begin(extent.object, self.gaps.all()) {
                break (turn, ended_before);
            }
        };
        // A copy that ended while the answer was on its way may have been of this object. To ask is cheaper than a copy.
        if self.copy_ups.ended() != ended_before && self.edit_existing(extent, edit, at.clone()).await? {
            return Ok(());
        }
        if self.is_deep(&at) {
            // The snapshots get the parent's data without the edit.
            Box::pin(self.copy_up(extent.object, None, at.clone(), parent, covered)).await?;
            if self.edit_existing(extent, edit, at.clone()).await? {
                return Ok(());
            }
        }
        // Boxed, so that the future of each write stays small.
        while !Box::pin(self.copy_up(extent.object, Some((extent, edit)), at.clone(), parent, covered))
            .await?
        {
            if self.edit_existing(extent, edit, at.clone()).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if the object does not exist.
    pub async fn edit_existing(&self, extent: Extent, edit: &Edit, at: At) -> Result<bool, ImageError> {
        let object = data_object(&self.object_prefix, extent.object);
        let flags = if matches!(edit, Edit::Discard) { OpFlags::FULL_TRY } else { OpFlags::default() };
        let (op, data) = self.operation(extent, edit);
        // Without `Stat`, the operation would create the object or have no effect.
        match self.data.operate_at(&object, at, vec![OpKind::Stat.into(), op.into()], data, flags).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates an object with the parent's data and an edit. Both take effect together, so a crash leaves
    /// either the parent's data or the whole object. Returns false if the object already exists.
    pub async fn copy_up(
        &self,
        object: u64,
        edit: Option<(Extent, &Edit)>,
        mut at: At,
        parent: &ParentLink<I>,
        covered: u64,
    ) -> Result<bool, ImageError> {
        let edited = edit.map_or(0..0, |(extent, _)| extent.offset..extent.offset + extent.len);
        // The parent is not read if the edit replaces all of it.
        let (mut content, mut lost) = (Vec::new(), Vec::new());
        if edited.start > 0 || edited.end < covered {
            (content, lost) =
                parent.image.read_what_is_left(object * self.layout.object_len(), covered).await?;
        }
        let (from, to) = (edited.start as usize, edited.end as usize);
        match edit {
            Some((_, Edit::Write(data, _))) => {
                content.resize(content.len().max(to), 0);
                content[from..to].copy_from_slice(data);
            }
            Some((_, Edit::Discard)) if !content.is_empty() => {
                let to = to.min(content.len());
                let gone = &mut content[from.min(to)..to];
                if is_zero(gone) && lost.is_empty() {
                    return Ok(true);
                }
                gone.fill(0);
            }
            // An empty object hides the parent.
            Some((_, Edit::Discard)) => {}
            None if is_zero(&content) && lost.is_empty() => return Ok(true),
            None if self.is_deep(&at) => {
                Box::pin(self.mark_in_snapshots(object, &at)).await?;
                at = At::Head;
            }
            None => {}
        }
        let content = Bytes::from(content);
        let mut ranges = data_ranges(&content);
        if let (true, Some(first), Some(last)) = (ranges.len() + 2 > OPS_MAX, ranges.first(), ranges.last()) {
            let all = first.start..last.end;
            ranges.clear();
            ranges.push(all);
        }
        let mut ops: Vec<Op> = vec![OpKind::Create { exclusive: true }.into()];
        // What the parent has lost must not become zeros.
        if let Some((extent, _)) = edit {
            lost = subtract(&lost, &[(extent.offset, extent.len)]);
        }
        let mut payload = Payload::none();
        for range in ranges {
            let (offset, len) = (range.start as u64, range.len() as u64);
            ops.push(OpKind::Write { offset, len }.into());
            // The range is not empty, which would be the only reason to fail.
            Segment::new(offset, content.slice(range)).into_iter().for_each(|part| payload.push(part));
        }
        ops.extend((!lost.is_empty()).then(|| mark_lost(&lost)));
        // An empty object takes almost no space.
        let flags = if payload.is_empty() { OpFlags::FULL_TRY } else { OpFlags::default() };
        let name = data_object(&self.object_prefix, object);
        if self.has_gaps() {
            self.gaps.change(object, self.gaps.all());
        }
        match self.data.operate_at(&name, at, ops, payload, flags).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some(ErrorCode::EXIST) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
