//! Execution of a request's operations over a view of its object.

use super::bounds::OMAP_PAGE_LEN_MAX;
use super::change::{BadChange, Preserve, check};
use super::class::{self, Call};
use super::kind::kind_of;
use super::state::{INFO_XATTR, ObjectState, WATCHERS_MAX, WATCHERS_XATTR, encode_snaps, encode_watchers};
use super::view::{ReadNeeded, View};
use super::work::{FBIG, Page, Stop, Work, fail};
use super::{Executed, Sender, Stamp, WRITE_OUTPUT_LEN_MAX, WatchChange};
use bytes::Bytes;
use cairn_pg::Version;
use cairn_store::limits::XATTRS_BYTES_MAX;
use cairn_types::{ObjectId, ObjectKey, SnapId};
use cairn_wire::op::{OBJECT_LEN_MAX, OpKind, OpOutput, OpRequest, OpResult, WatchAction, Watcher};
use cairn_wire::{ErrorCode, PAYLOAD_LEN_MAX, Payload, SEGMENTS_MAX, Segment};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::sync::Arc;

/// Limit of the output of a request that only reads, without the object's data, bytes. It is below the limit
/// of a message.
const READ_OUTPUT_LEN_MAX: usize = 3 << 20;
/// Length of an encoded watcher with an IPv6 address, bytes.
const WATCHER_LEN_MAX: usize = 64;

/// Executes a request. `view` may lack any data; see [`Executed::ReadsNeeded`]. ENOENT if the request only reads
/// and the object does not exist, unless it is compared with an older version. OPNOTSUPP for `ListObjects`,
/// `ListSnaps` and `Notify`, which need more than the object.
pub fn execute(
    request: &OpRequest,
    payload: &Payload,
    sender: &Sender,
    view: &View,
    stamp: &Stamp,
) -> Executed {
    let writes = match kind_of(request) {
        Ok(kind) => kind != cairn_pg::OpKind::Read,
        Err(code) => return failed(code, view),
    };
    if !fits(request, payload) {
        return failed(ErrorCode::INVAL, view);
    }
    let Some(state) = view.state() else {
        if view.is_unreadable {
            return failed(ErrorCode::IO, view);
        }
        return Executed::ReadsNeeded([view.need_state()].into());
    };
    let is_of_snapshot = request.object.snap != SnapId::HEAD;
    if (!writes || is_of_snapshot) && !state.exists && !matches!(request.ops[0].kind, OpKind::Diff { .. }) {
        let results = vec![OpResult { code: ErrorCode::NOENT, output: OpOutput::None }];
        let (data, watch) = (Payload::none(), Vec::new());
        return Executed::Read { results, data, code: ErrorCode::NOENT, user_version: 0, watch };
    }
    let preserve = match preserving(request, writes, state, view) {
        Ok(preserve) => preserve,
        Err(stop) => return stop,
    };
    let mut run = Run {
        work: Work::new(view, state.clone()),
        preserve,
        sender,
        stamp,
        writes,
        data: Payload::none(),
        data_len: 0,
        room: match (writes, sender.is_ceph) {
            (true, _) => WRITE_OUTPUT_LEN_MAX,
            (false, false) => READ_OUTPUT_LEN_MAX,
            // librbd loads an object map with one call.
            (false, true) => OBJECT_LEN_MAX as usize,
        },
        watch: Vec::new(),
    };
    run.work.fill = class::fill_of(request);
    let mut results = Vec::with_capacity(request.ops.len());
    let restored = class::restored_map(request, payload, state);
    let mut segments = restored.as_ref().unwrap_or(payload).segments().iter();
    let mut lacks_data = false;
    let mut code = ErrorCode::OK;
    for op in request.ops.iter() {
        let segment = if op.kind.segment_len() > 0 { segments.next() } else { None };
        // A failed call must leave no changes behind if the request continues.
        let before = if op.fail_ok && matches!(op.kind, OpKind::Call { .. }) {
            run.work.save().map(Some)
        } else {
            Ok(None)
        };
        let is_outside_fill = matches!(op.kind, OpKind::Write { offset, len }
            if is_of_snapshot && !run.work.has_filled(offset, len));
        let (before, operated) = match before {
            Ok(before) if is_outside_fill => (before, fail(ErrorCode::ROFS)),
            Ok(before) if sender.is_ceph => (before, run.operate_as_rados(&op.kind, segment)),
            Ok(before) => (before, run.operate(&op.kind, segment)),
            Err(stop) => (None, Err(stop)),
        };
        match operated {
            // Once data is missing, the remaining operations run only to find out what else they need.
            Err(Stop::ReadNeeded) => lacks_data = true,
            Err(_) if lacks_data => break,
            Err(stop) => {
                if let Some(before) = before {
                    run.work.restore(before);
                }
                let (failure, output) = match stop {
                    Stop::Fail(code) => (code, OpOutput::None),
                    Stop::Differs(at) => (ErrorCode::CANCELED, OpOutput::Number(at)),
                    Stop::ReadNeeded => (ErrorCode::IO, OpOutput::None),
                };
                results.push(OpResult { code: failure, output });
                if !op.fail_ok {
                    code = failure;
                    break;
                }
            }
            Ok(output) => results.push(OpResult { code: ErrorCode::OK, output }),
        }
    }
    if lacks_data {
        return Executed::ReadsNeeded(run.work.into_reads_needed());
    }
    if restored.is_some()
        && code == ErrorCode::OK
        && let Err(Stop::Fail(failure)) = class::begin_rollback(&mut run.work, stamp.user_version)
    {
        code = failure;
    }
    run.finish(request, results, code)
}

/// Clone that has to preserve the object before it changes, if any. The error is what to do instead of the
/// request.
#[allow(clippy::result_large_err, reason = "the outcome of the whole execution")]
fn preserving(
    request: &OpRequest,
    writes: bool,
    state: &ObjectState,
    view: &View,
) -> Result<Option<Preserve>, Executed> {
    let (seq, snaps) = (state.info.snap_seq, &request.snaps);
    let Some(&newest) = snaps.ids.first().filter(|newest| writes && state.exists && newest.0 > seq) else {
        return Ok(None);
    };
    if snaps.since > seq {
        return Err(Executed::SnapsNeeded);
    }
    if state.has_omap || !state.omap_header.is_empty() {
        // A copy of the entries could be too long for a change. Images need none.
        return Err(failed(ErrorCode::OPNOTSUPP, view));
    }
    // A writer with older snapshots may have created the object anew since it was preserved.
    let Some(known) = view.version(newest) else {
        return Err(Executed::ReadsNeeded([ReadNeeded::Version { snap: newest }].into()));
    };
    if known.at != SnapId::HEAD {
        return Ok(None);
    }
    let snaps = encode_snaps(&snaps.ids[..snaps.ids.partition_point(|snap| snap.0 > seq)]);
    let own_len =
        256 + WATCHER_LEN_MAX * state.watchers().len() + 8 * state.lost().len() + state.coded_reserve();
    if state.xattrs_len + snaps.len() + own_len > XATTRS_BYTES_MAX {
        return Err(failed(ErrorCode::MSGSIZE, view));
    }
    Ok(Some(Preserve { clone: newest, len: state.size, snaps }))
}

/// Returns whether the payload has a segment of the right length for each operation that needs one.
fn fits(request: &OpRequest, payload: &Payload) -> bool {
    let lens = request.ops.iter().map(|op| op.kind.segment_len()).filter(|len| *len > 0);
    lens.eq(payload.segments().iter().map(|segment| segment.data().len() as u64))
}

fn failed(code: ErrorCode, view: &View) -> Executed {
    let user_version = view.state().map_or(0, |state| state.info.user_version);
    let results = vec![OpResult { code, output: OpOutput::None }];
    Executed::Read { results, data: Payload::none(), code, user_version, watch: Vec::new() }
}

/// Compares data with the object, which reads as zeros beyond its end.
fn compare(work: &mut Work<'_>, offset: u64, wanted: &[u8]) -> Result<(), Stop> {
    let found = work.read(offset, wanted.len() as u64)?;
    let (head, tail) = wanted.split_at(found.len());
    let differs = head.iter().zip(&*found).position(|(a, b)| a != b);
    match differs.or_else(|| tail.iter().position(|byte| *byte != 0).map(|at| head.len() + at)) {
        Some(at) => Err(Stop::Differs(at as u64)),
        None => Ok(()),
    }
}

struct Run<'a> {
    work: Work<'a>,
    preserve: Option<Preserve>,
    sender: &'a Sender,
    stamp: &'a Stamp,
    writes: bool,
    data: Payload,
    data_len: usize,
    /// Bytes of output that are still allowed.
    room: usize,
    watch: Vec<WatchChange>,
}

impl Run<'_> {
    fn operate(&mut self, op: &OpKind, segment: Option<&Segment>) -> Result<OpOutput, Stop> {
        let work = &mut self.work;
        match op {
            OpKind::Stat => {
                work.need()?;
                Ok(OpOutput::Stat { size: work.state.size, mtime: work.state.info.mtime })
            }
            OpKind::Read { offset, len } => self.read(*offset, *len),
            OpKind::SparseRead { offset, len } => self.sparse_read(*offset, *len),
            OpKind::GetXattr { name } => {
                work.need()?;
                match work.state.xattr(name).cloned() {
                    Some(value) => self.keep(OpOutput::Bytes(value)),
                    None => fail(ErrorCode::NODATA),
                }
            }
            OpKind::GetXattrs => {
                work.need()?;
                work.effort.entries(work.state.xattrs_count())?;
                let all = work.state.xattrs.iter().flat_map(|xattrs| xattrs.iter());
                let entries =
                    all.map(|(name, value)| (Bytes::from(name.clone().into_bytes()), value.clone()));
                let entries = entries.collect();
                self.keep(OpOutput::Entries { entries, more: false })
            }
            OpKind::OmapGetKeys { after, max } => {
                let page = work.omap_range(after, b"", *max)?;
                let (entries, more) = self.cut(page, |(key, _)| key.len())?;
                let keys = entries.into_iter().map(|(key, _)| key).collect();
                self.keep(OpOutput::Keys { keys, more })
            }
            OpKind::OmapGetVals { after, prefix, max } => {
                let page = work.omap_range(after, prefix, *max)?;
                let (entries, more) = self.cut(page, |(key, value)| key.len() + value.len())?;
                self.keep(OpOutput::Entries { entries: entries.into(), more })
            }
            OpKind::OmapGetValsByKeys { keys } => {
                let wanted: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
                work.omap_want(&wanted)?;
                let mut entries = Vec::new();
                for key in keys.iter() {
                    entries.extend(work.omap_get(key)?.map(|value| (key.clone(), value)));
                }
                self.keep(OpOutput::Entries { entries: entries.into(), more: false })
            }
            OpKind::OmapGetHeader => {
                let header = work.state.omap_header.clone();
                self.keep(OpOutput::Bytes(header))
            }
            OpKind::Call { class, method, input } => {
                let Some(method) = class::find(class, method) else { return fail(ErrorCode::OPNOTSUPP) };
                let (sender, now) = (self.sender, self.stamp.now);
                let output = (method.run)(&mut Call { work, sender, now }, input)?;
                if output.len() > method.len_max {
                    return fail(ErrorCode::OVERFLOW);
                }
                self.keep(OpOutput::Bytes(output))
            }
            OpKind::ListWatchers => {
                work.need()?;
                let watchers = work.state.watchers().to_vec();
                self.keep(OpOutput::Watchers(watchers.into()))
            }
            OpKind::Diff { since } => {
                let diff = work.diff(*since)?;
                self.keep(OpOutput::Diff(Box::new(diff)))
            }
            _ => self.change(op, segment).map(|()| OpOutput::None),
        }
    }

    fn operate_as_rados(&mut self, op: &OpKind, segment: Option<&Segment>) -> Result<OpOutput, Stop> {
        let ObjectState { exists, size, .. } = self.work.state;
        match *op {
            OpKind::Truncate { .. } if !exists => Ok(OpOutput::None),
            // librbd takes everything below the size for data.
            OpKind::Zero { offset, len } if offset < size && len >= size - offset => {
                self.operate(&OpKind::Truncate { size: offset }, None)
            }
            _ => self.operate(op, segment),
        }
    }

    /// Executes an operation without output: a change or a condition.
    fn change(&mut self, op: &OpKind, segment: Option<&Segment>) -> Result<(), Stop> {
        let work = &mut self.work;
        match op {
            OpKind::Create { exclusive: true } if work.state.exists => return fail(ErrorCode::EXIST),
            OpKind::Create { .. } => work.touch(),
            OpKind::Write { offset, .. } => match segment {
                Some(segment) => work.write(*offset, segment.clone())?,
                None => work.touch(),
            },
            OpKind::WriteFull { len } if *len > OBJECT_LEN_MAX => return fail(FBIG),
            OpKind::WriteFull { .. } => work.write_full(segment.cloned())?,
            OpKind::Append { .. } => match segment {
                Some(segment) => work.write(work.state.size, segment.clone())?,
                None => work.touch(),
            },
            OpKind::Zero { offset, len } => work.zero(*offset, *len)?,
            OpKind::Truncate { size } => {
                work.need()?;
                work.truncate(*size)?;
            }
            OpKind::Delete => {
                work.need()?;
                self.remove();
            }
            OpKind::Rollback { snap } => self.roll_back(*snap)?,
            OpKind::SetAllocHint { object_len, write_len } => {
                if !work.state.exists {
                    work.touch();
                }
                let info = &mut work.state.info;
                if (info.expected_object_len, info.expected_write_len) != (*object_len, *write_len) {
                    (info.expected_object_len, info.expected_write_len) = (*object_len, *write_len);
                    work.info_changed = true;
                }
            }
            OpKind::CompareExtent { offset, .. } => {
                if let Some(segment) = segment {
                    compare(work, *offset, segment.data())?;
                }
            }
            OpKind::AssertVersion { version: 0 } => return fail(ErrorCode::INVAL),
            OpKind::AssertVersion { version } => match version.cmp(&work.state.info.user_version) {
                Ordering::Less => return fail(ErrorCode::RANGE),
                Ordering::Equal => {}
                Ordering::Greater => return fail(ErrorCode::OVERFLOW),
            },
            OpKind::SetXattr { name, value } => work.set_xattr(name, value.clone())?,
            OpKind::RemoveXattr { name } => {
                work.need()?;
                if work.state.xattr(name).is_none() {
                    return fail(ErrorCode::NODATA);
                }
                work.remove_xattr(name);
            }
            OpKind::CompareXattr { name, value } => {
                condition(work.state.xattr(name).map_or(&[][..], |found| found) == value)?;
            }
            OpKind::OmapSet { entries } => work.omap_set(entries)?,
            OpKind::OmapRemove { keys } => {
                work.need()?;
                work.omap_remove(keys)?;
            }
            OpKind::OmapRemoveRange { first, end } => {
                work.need()?;
                // Keys are removed one by one, so that the cost of the removal is known and is the same on
                // every copy.
                let keys = work.omap_keys(first, end)?;
                work.omap_remove(&keys)?;
            }
            OpKind::OmapClear => {
                work.need()?;
                work.omap_clear();
            }
            OpKind::OmapSetHeader { value } => work.omap_set_header(value.clone())?,
            OpKind::OmapCompare { key, value } => {
                let found = work.omap_get(key)?;
                condition(found.as_deref().unwrap_or_default() == value)?;
            }
            OpKind::Watch { cookie, action } => self.watch(*cookie, *action)?,
            // These operations concern more than this object, or have outputs.
            _ => return fail(ErrorCode::OPNOTSUPP),
        }
        Ok(())
    }

    /// Removes the object, and ends its watches.
    fn remove(&mut self) {
        self.end_watches();
        self.work.remove();
    }

    fn end_watches(&mut self) {
        let removed = |watcher: &Watcher| {
            let watcher = watcher.clone();
            WatchChange::Ended { watcher, is_removal: true }
        };
        self.watch.extend(self.work.state.watchers().iter().map(removed));
    }

    fn roll_back(&mut self, snap: SnapId) -> Result<(), Stop> {
        if snap == SnapId(0) || snap >= SnapId::HEAD {
            return fail(ErrorCode::INVAL);
        }
        let known = self.work.version(snap)?;
        match (known.at, known.state.is_of(snap)) {
            // Nothing has changed since.
            (SnapId::HEAD, true) => {}
            (clone, true) => {
                self.end_watches();
                self.work.roll_back(clone, &known.state);
            }
            (_, false) if self.work.state.exists => self.remove(),
            (_, false) => {}
        }
        Ok(())
    }

    /// Checks that an output fits. A request that writes omits outputs that cannot be kept for resends.
    fn keep(&mut self, output: OpOutput) -> Result<OpOutput, Stop> {
        let len = match &output {
            OpOutput::Bytes(bytes) => bytes.len(),
            OpOutput::Keys { keys, .. } => keys.iter().map(|key| 8 + key.len()).sum(),
            OpOutput::Entries { entries, .. } => entries.iter().map(|(k, v)| 16 + k.len() + v.len()).sum(),
            OpOutput::Watchers(watchers) => WATCHER_LEN_MAX * watchers.len(),
            OpOutput::Diff(diff) => 16 * (diff.data.len() + diff.zeros.len()),
            _ => 0,
        };
        match self.room.checked_sub(len) {
            Some(room) => {
                self.room = room;
                Ok(output)
            }
            None if self.writes => Ok(OpOutput::None),
            None => fail(ErrorCode::OVERFLOW),
        }
    }

    /// Part of a page that fits into the output.
    fn cut(&self, (mut entries, more): Page, len: impl Fn(&(Bytes, Bytes)) -> usize) -> Result<Page, Stop> {
        let mut room = OMAP_PAGE_LEN_MAX.min(self.room);
        let fitting = entries.iter().take_while(|entry| {
            let rest = room.checked_sub(16 + len(entry));
            room = rest.unwrap_or(0);
            rest.is_some()
        });
        let count = fitting.count();
        if count == entries.len() {
            return Ok((entries, more));
        }
        if count == 0 && !self.writes {
            return fail(ErrorCode::OVERFLOW);
        }
        entries.truncate(count);
        Ok((entries, true))
    }

    /// Reserves space in the reply for `len` more bytes of the object in `pieces` segments.
    fn reserve(&mut self, len: u64, pieces: usize) -> Result<(), Stop> {
        let len = self.data_len as u64 + len;
        let count = self.data.segments().len() + pieces;
        if len > PAYLOAD_LEN_MAX as u64 || count > SEGMENTS_MAX {
            return fail(ErrorCode::OVERFLOW);
        }
        self.data_len = len as usize;
        Ok(())
    }

    fn read(&mut self, offset: u64, len: u64) -> Result<OpOutput, Stop> {
        let (offset, len) = self.work.clip(offset, len);
        if self.writes || len == 0 {
            // Data that a writing request reads is not kept for resends, so it is never returned.
            return Ok(if self.writes { OpOutput::None } else { OpOutput::Data { len: 0 } });
        }
        self.reserve(len, 1)?;
        let segment = self.work.read_segment(offset, len)?;
        let len = segment.as_ref().map_or(0, |segment| segment.data().len() as u64);
        if let Some(segment) = segment {
            self.data.push(segment);
        }
        Ok(OpOutput::Data { len })
    }

    fn sparse_read(&mut self, offset: u64, len: u64) -> Result<OpOutput, Stop> {
        if self.writes {
            return Ok(OpOutput::None);
        }
        let mut extents = self.work.extents(offset, len)?;
        let pieces_max = SEGMENTS_MAX.saturating_sub(self.data.segments().len()).max(1);
        coarsen(&mut extents, pieces_max);
        self.reserve(extents.iter().map(|(_, len)| len).sum(), extents.len())?;
        let mut lacks = false;
        for &(offset, len) in &extents {
            match self.work.read_segment(offset, len) {
                Ok(Some(segment)) => self.data.push(segment),
                Ok(None) => return fail(ErrorCode::IO),
                Err(Stop::ReadNeeded) => lacks = true,
                Err(stop) => return Err(stop),
            }
        }
        if lacks { Err(Stop::ReadNeeded) } else { Ok(OpOutput::Extents(extents.into())) }
    }

    fn watch(&mut self, cookie: u64, action: WatchAction) -> Result<(), Stop> {
        let work = &mut self.work;
        work.need()?;
        let Sender { client, addr, .. } = *self.sender;
        let at = work.state.watchers().iter().position(|w| (w.client, w.cookie) == (client, cookie));
        match (action, at) {
            (WatchAction::Watch { timeout_ms }, at) => {
                let watcher = Watcher { client, cookie, addr, timeout_ms };
                if at.is_some_and(|at| work.state.watchers()[at] == watcher) {
                    self.watch.push(WatchChange::Alive { client, cookie });
                    return Ok(());
                }
                let watchers = Arc::make_mut(work.state.watchers.get_or_insert_default());
                match at {
                    Some(at) => watchers[at] = watcher.clone(),
                    None if watchers.len() >= WATCHERS_MAX => return fail(ErrorCode::NOSPC),
                    None => watchers.push(watcher.clone()),
                }
                work.watchers_changed = true;
                self.watch.push(WatchChange::Begun(watcher));
            }
            (WatchAction::Ping, Some(_)) => self.watch.push(WatchChange::Alive { client, cookie }),
            (WatchAction::Ping, None) => return fail(ErrorCode::NOENT),
            // The watch has already ended: the first answer was lost, or the watch expired.
            (WatchAction::Unwatch, None) => {}
            (WatchAction::Unwatch, Some(at)) => {
                let watchers = Arc::make_mut(work.state.watchers.get_or_insert_default());
                let watcher = watchers.remove(at);
                if watchers.is_empty() {
                    work.state.watchers = None;
                }
                work.watchers_changed = true;
                self.watch.push(WatchChange::Ended { watcher, is_removal: false });
            }
        }
        Ok(())
    }

    fn finish(self, request: &OpRequest, results: Vec<OpResult>, code: ErrorCode) -> Executed {
        let Run { mut work, preserve, stamp, data, watch, writes, .. } = self;
        let preserve = preserve.filter(|_| work.is_user_change);
        let before = work.before();
        let stored = before.map_or(0, |before| before.info.user_version);
        let watchers_before = before.map_or(&[][..], ObjectState::watchers);
        // A watch that began and ended within the request leaves no trace.
        let has_watch = work.watchers_changed && watchers_before != work.state.watchers();
        let changes = work.is_user_change || has_watch || work.info_changed;
        let nothing = !work.existed() && !work.state.exists;
        if code != ErrorCode::OK || !changes || nothing {
            // A change that does not happen starts and ends no watches.
            let is_kept =
                |change: &WatchChange| code == ErrorCode::OK && matches!(change, WatchChange::Alive { .. });
            let watch = watch.into_iter().filter(is_kept).collect();
            let data = if writes { Payload::none() } else { data };
            return Executed::Read { results, data, code, user_version: stored, watch };
        }
        let mut user_version = stored;
        if work.is_user_change {
            user_version = stamp.user_version.max(stored.saturating_add(1));
        }
        let deletes = !work.state.exists;
        if !deletes {
            if work.is_user_change {
                work.state.info.user_version = user_version;
                work.state.info.mtime = request.mtime;
                if request.object.snap == SnapId::HEAD {
                    work.state.info.snap_seq = work.state.info.snap_seq.max(request.snaps.seq);
                }
            }
            if has_watch {
                match work.state.watchers() {
                    // The object was recreated, and its watchers went with the old one.
                    [] if !work.watchers_changed => {}
                    [] => work.change.remove_xattr("", WATCHERS_XATTR),
                    watchers => work.change.set_xattr("", WATCHERS_XATTR, &encode_watchers(watchers)),
                }
            }
            if work.is_user_change || work.info_changed {
                work.change.set_xattr("", INFO_XATTR, &work.state.info.encode_with(work.state.coded()));
            }
        }
        let after = std::mem::take(&mut work.state);
        let change = work.change.finish(deletes, preserve.as_ref());
        let clone = preserve.map(|preserve| preserve.clone);
        // The group gives the versions later. All have the same length.
        let key = |snap| ObjectKey::new(ObjectId { snap, ..request.object.clone() });
        let cloned = clone.map(|clone| (key(clone), Some(Version::ZERO)));
        let object = (key(request.object.snap), (!deletes).then_some(Version::ZERO));
        let objects: SmallVec<_, 2> = cloned.into_iter().chain([object]).collect();
        if let Err(bad) = check(&change, request.pg, &objects, stamp.record_bytes_max) {
            debug_assert!(matches!(bad, BadChange::TooLarge { .. }), "{bad}: {request:?}");
            let code = match bad {
                BadChange::TooLarge { .. } => ErrorCode::MSGSIZE,
                // An invalid change, which every copy would reject.
                _ => ErrorCode::IO,
            };
            let results = vec![OpResult { code, output: OpOutput::None }];
            let (data, watch) = (Payload::none(), Vec::new());
            return Executed::Read { results, data, code, user_version: stored, watch };
        }
        Executed::Write { change, clone, results, code, deletes, after, user_version, watch }
    }
}

fn condition(holds: bool) -> Result<(), Stop> {
    if holds { Ok(()) } else { fail(ErrorCode::CANCELED) }
}

/// Joins neighbouring extents across the smallest gaps until there are at most `max`. The gaps read as zeros.
pub(super) fn coarsen(extents: &mut Vec<(u64, u64)>, max: usize) {
    let mut gap = 4096;
    while extents.len() > max {
        extents.dedup_by(|next, last| {
            let joins = next.0 - (last.0 + last.1) <= gap;
            if joins {
                last.1 = next.0 + next.1 - last.0;
            }
            joins
        });
        gap *= 2;
    }
}
