//! Changes of objects that may have gaps.

use crate::image::call::call;
use crate::image::data::Edit;
use crate::image::layout::{Extent, data_ranges};
use crate::image::lost::mark_lost;
use crate::image::names::data_object;
use crate::image::{ImageError, Inner};
use crate::io::{At, ObjectIo};
use bytes::Bytes;
use cairn_types::{intersect, subtract, union};
use cairn_wire::op::{OPS_MAX, Op, OpFlags, OpKind};
use cairn_wire::rbd::gaps::{FILL, Fill, Parts};
use cairn_wire::{ErrorCode, Payload, Segment};

/// Most ranges that one request fills. Each may need an operation, and so may the edges of an edit.
pub const FILL_RANGES_MAX: usize = OPS_MAX / 2;

/// The parent's data for some parts of an object.
#[derive(Default)]
struct Copied {
    /// Offset of `content` in the object.
    start: u64,
    content: Vec<u8>,
    /// Ranges of the object that have data, and those that the parent has lost.
    data: Vec<(u64, u64)>,
    lost: Vec<(u64, u64)>,
}

/// An OSD's answer to a change that it has refused.
struct Reported {
    gaps: Parts,
    /// What [`KnownGaps::change`](super::KnownGaps::change) had left before. Changes since then may be newer than it.
    left: Parts,
}

impl<I: ObjectIo> Inner<I> {
    /// Notes what a change will need, before its object is marked. One copy then serves all changes that wait.
    pub fn expect_edit(&self, extent: Extent) {
        let (generation, all) = (self.gaps.generation(), self.gaps.all());
        // This needs no lease: if the lock was broken, no read relies on it before the next acquisition forgets it.
        if self.gaps.of(extent.object).is_none()
            && self.lock.is_held()
            && !self.marks.may_exist(extent.object)
        {
            self.gaps.learn(extent.object, all, generation);
        }
        self.gaps.want(extent.object, all.split_by(extent.bytes()));
    }

    /// Changes an object that shows the parent where it has gaps, and everywhere if it does not exist. The edit itself
    /// ends the gaps that it covers, so only those at its edges are copied.
    pub async fn edit_around_gaps(&self, extent: Extent, edit: &Edit, at: At) -> Result<(), ImageError> {
        let mut reported: Option<Box<Reported>> = None;
        let (object, touched) = (extent.object, || self.gaps.all().touching(extent.bytes()));
        loop {
            self.copy_ups.wait_for(object, extent.bytes()).await;
            let gaps_now = || match &reported {
                Some(reported) => {
                    reported.gaps - (reported.left - self.gaps.change(object, Parts::default()))
                }
                None => self.gaps.of(object).unwrap_or_default(),
            };
            let (may_be_missing, needs_copy) = {
                let gaps = gaps_now();
                let is_untouched =
                    reported.as_ref().map_or(gaps, |reported| reported.gaps) == self.gaps.all();
                (is_untouched, !gaps.split_by(extent.bytes()).is_empty())
            };
            if !may_be_missing && !needs_copy {
                // An object that is known to lack these parts is not asked, so this hides nothing from other writes.
                let hidden = match self.gaps.of(object) {
                    Some(_) => touched(),
                    None => self.gaps.all().within(extent.bytes()),
                };
                let (left, generation) = (self.gaps.change(object, hidden), self.gaps.generation());
                let gaps = match self.edit_existing(extent, edit, at.clone()).await {
                    Ok(true) => break,
                    Ok(false) => None,
                    Err(error) if error.is_gap() => Box::pin(self.gaps_of(object)).await?,
                    Err(error) => return Err(error),
                };
                let gaps = gaps.unwrap_or(self.gaps.all());
                self.gaps.learn(object, gaps, generation);
                reported = Some(Box::new(Reported { gaps, left }));
                continue;
            }
            let turn = if needs_copy { self.copy_ups.begin(object, self.gaps.all()) } else { None };
            if needs_copy && turn.is_none() {
                self.copy_ups.wait_for(object, 0..u64::MAX).await;
                continue;
            }
            let mut parts = Parts::none(self.layout.order);
            if let Some(turn) = &turn {
                // Writes that have come together join this copy.
                tokio::task::yield_now().await;
                let gaps = gaps_now();
                let others = (gaps & self.gaps.take_wanted(object)) - touched();
                parts = gaps.split_by(extent.bytes()) | others.first_ranges(FILL_RANGES_MAX);
                turn.limit_to(parts | touched());
            }
            if Box::pin(self.fill(object, parts, Some((extent, edit)), at.clone())).await? {
                break;
            }
            drop(turn);
            reported = None;
        }
        self.gaps.change(object, touched());
        Ok(())
    }

    /// Copies gaps from the parent, together with an edit. Returns `false`, and changes nothing, if the object has
    /// other gaps than expected.
    pub async fn fill(
        &self,
        object: u64,
        parts: Parts,
        edit: Option<(Extent, &Edit)>,
        at: At,
    ) -> Result<bool, ImageError> {
        let filled = match self.fill_as(object, Fill { parts, like: None }, edit, at.clone()).await {
            // The Ceph protocol is on.
            Err(ImageError::Op(error)) if error.code() == Some(ErrorCode::OPNOTSUPP) => {
                self.fill_as(object, Fill { parts: self.gaps.all(), like: None }, edit, at).await
            }
            filled => filled,
        };
        match filled {
            Err(ImageError::Op(error))
                if matches!(error.code(), Some(ErrorCode::EXIST | ErrorCode::REMOTE)) =>
            {
                Ok(false)
            }
            filled => filled.map(|()| true),
        }
    }

    pub(super) async fn fill_as(
        &self,
        object: u64,
        fill: Fill,
        edit: Option<(Extent, &Edit)>,
        at: At,
    ) -> Result<(), ImageError> {
        let edited = edit.map_or(0..0, |(extent, _)| extent.bytes());
        let copied = if fill.like.is_some() { Vec::new() } else { fill.parts.ranges() };
        let wanted = subtract(&copied, &[(edited.start, edited.end - edited.start)]);
        let (mut ops, mut payload) = (vec![call("cairn", FILL, |out| fill.encode(out))], Payload::none());
        self.gaps.change(object, fill.parts | self.gaps.all().within(edited.clone()));
        let Copied { start, mut content, mut data, lost } =
            self.copy_of(object, &wanted, edited.clone()).await?;
        let mut own = edit.map(|(extent, edit)| self.operation(extent, edit));
        if !content.is_empty() {
            // The edit goes with its surroundings, so that the store has no block to merge.
            let mut written = Vec::new();
            if let Some((extent, Edit::Write(bytes, _))) = edit {
                content[(extent.offset - start) as usize..][..bytes.len()].copy_from_slice(bytes);
                (written, own) = (vec![(extent.offset, extent.len)], None);
            }
            if data.len() + 4 > OPS_MAX {
                data = intersect(&wanted, &[(start, content.len() as u64)]);
            }
            let content = Bytes::from(content);
            for (offset, len) in union(&data, &written) {
                let bytes = content.slice((offset - start) as usize..(offset - start + len) as usize);
                ops.push(OpKind::Write { offset, len }.into());
                Segment::new(offset, bytes).into_iter().for_each(|segment| payload.push(segment));
            }
        }
        if let Some((op, data)) = own {
            ops.push(Op::from(op));
            data.segments().iter().for_each(|segment| payload.push(segment.clone()));
        }
        // What the parent has lost must not become zeros.
        ops.extend((!lost.is_empty()).then(|| mark_lost(&lost)));
        let flags = if payload.is_empty() { OpFlags::FULL_TRY } else { OpFlags::default() };
        self.data.operate_at(&data_object(&self.object_prefix, object), at, ops, payload, flags).await?;
        Ok(())
    }

    /// Reads ranges of an object from the parent with one request. The content also has room for the bytes `edited`.
    async fn copy_of(
        &self,
        object: u64,
        wanted: &[(u64, u64)],
        edited: std::ops::Range<u64>,
    ) -> Result<Copied, ImageError> {
        let Some((parent, covered)) = self.parent_of(object) else { return Ok(Copied::default()) };
        let wanted = intersect(wanted, &[(0, covered)]);
        let (Some(&(first, _)), Some((last, len))) = (wanted.first(), wanted.last()) else {
            return Ok(Copied::default());
        };
        let (from, len) = (object * self.layout.object_len() + first, last + len - first);
        let (read, lost) = parent.image.read_what_is_left(from, len).await?;
        let edited = if edited.is_empty() { first..first } else { edited };
        // Whole blocks, so that those of zeros stay holes.
        let start = first.min(edited.start) / 4096 * 4096;
        let mut content = vec![0; ((first + len).max(edited.end) - start) as usize];
        content[(first - start) as usize..][..read.len()].copy_from_slice(&read);
        let data =
            data_ranges(&content).into_iter().map(|range| (start + range.start as u64, range.len() as u64));
        let data = intersect(&data.collect::<Vec<_>>(), &wanted);
        let lost: Vec<_> = lost.into_iter().map(|(at, len)| (first + at, len)).collect();
        Ok(Copied { start, content, data, lost: intersect(&lost, &wanted) })
    }
}
