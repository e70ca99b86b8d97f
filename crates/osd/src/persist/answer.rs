//! Answers to the core's queries, for any storage engine. They run in short steps, since everything else
//! waits for the store.

use super::bases::{BaseSearch, has_bases, reads_of, set_digests};
use super::damage_log::log_damage;
use super::scrub::Scrubbing;
use super::shelves::{self, BlockRead};
use super::{OWN_POOL, find_clones, meta_object, sizes};
use crate::core::CodingQuery;
use crate::core::{CloneSearch, Query, QueryAnswer};
use crate::object::{
    Changes, LOST_XATTR, OMAP_PAGE_LEN_MAX, ObjectState, PieceLimit, ReadNeeded, ReadResult, Shared,
    VERSION_XATTR, decode_version, note_lost, pack,
};
use bytes::Bytes;
use cairn_pg::{Base, ListRange, ObjectKey, Patch, Piece, Position, Progress, Version};
use cairn_store::device::Device;
use cairn_store::{Edit, Engine, Op, ReadData, ReadError, ReadRequest, Stat, StoreError, Transaction};
use cairn_types::{ObjectId, PgId, SnapId, SnapRanges, subtract};
use cairn_wire::BLOCK_LEN;
use smallvec::SmallVec;

/// Limit of objects listed in one step.
const STEP_OBJECTS: usize = 128;
/// Limit of omap entries packed in one step, which are at most 8 MiB.
const STEP_PACKED_ENTRIES: usize = 128;

/// Query in progress.
#[derive(Clone, Debug)]
pub struct Answering {
    pgid: PgId,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    Reads { object: ObjectKey, needed: SmallVec<ReadNeeded, 2> },
    Object(Packing),
    Bases { object: ObjectKey, bases: Vec<Base>, reads_data: bool },
    Clones { search: CloneSearch, removed: SnapRanges },
    List { range: ListRange, found: Vec<(ObjectKey, Version)> },
    Scrub(Scrubbing),
    Sizes { after: Position },
    Coding(Box<CodingQuery>),
}

/// Piece of an object in preparation.
#[derive(Clone, Debug)]
struct Packing {
    object: ObjectKey,
    from: Progress,
    step_bytes: usize,
    /// Ranges that no copy has.
    lost: Vec<(u64, u64)>,
    is_delta: bool,
    patch: Option<Patch>,
    chosen: Option<Chosen>,
}

/// Contents of the piece.
#[derive(Clone, Debug)]
struct Chosen {
    stat: Stat,
    version: Version,
    room: PieceLimit,
    extents: Vec<(u64, u64)>,
    shared: Shared,
    /// Unfinished search for `bases`.
    search: Option<Box<BaseSearch>>,
    bases: Vec<Base>,
    omap: Vec<(Bytes, Bytes)>,
    next: Option<Progress>,
}

/// Result of one step.
#[derive(Debug)]
pub enum Step {
    /// The query is answered.
    Done(QueryAnswer),
    /// Another step is needed.
    Again(Answering),
    /// These reads are needed, followed by [`Reading::finish`].
    Read(Vec<ReadRequest>, Reading),
}

/// Query that waits for data of objects.
#[derive(Debug)]
pub struct Reading {
    then: Continuation,
}

#[derive(Debug)]
enum Continuation {
    /// Answers so far; `None` stands for the next read.
    Reads(SmallVec<Option<ReadResult>, 2>),
    Object(PgId, Packing),
    Bases(ObjectKey),
    Scrub(Scrubbing),
    Blocks(Box<BlockRead>),
}

impl From<Scrubbing> for Answering {
    fn from(scrubbing: Scrubbing) -> Answering {
        Answering { pgid: scrubbing.pgid, state: State::Scrub(scrubbing) }
    }
}

impl Answering {
    /// Starts a query about a group.
    pub fn new(pgid: PgId, query: Query) -> Answering {
        let state = match query {
            Query::Reads { object, needed } => State::Reads { object, needed },
            Query::Object { object, from, step_bytes, lost } => State::Object(Packing {
                object,
                from,
                step_bytes,
                lost,
                is_delta: false,
                patch: None,
                chosen: None,
            }),
            Query::Delta { object, from, step_bytes, patch } => {
                let lost = Vec::new();
                State::Object(Packing { object, from, step_bytes, lost, is_delta: true, patch, chosen: None })
            }
            Query::Bases { object, bases, reads_data } => State::Bases { object, bases, reads_data },
            Query::Clones { search, removed } => State::Clones { search, removed },
            Query::List { range } => State::List { range, found: Vec::new() },
            Query::Sizes { after } => State::Sizes { after },
            Query::Coding(query) => State::Coding(query),
            Query::Scrub { object } => State::Scrub(Scrubbing::new(pgid, object)),
        };
        Answering { pgid, state }
    }

    /// Reads that answer a query if it asks only for data. All other queries need [`Answering::step`].
    pub fn fast_reads(&self) -> Option<(Vec<ReadRequest>, Reading)> {
        let State::Reads { object, needed } = &self.state else { return None };
        let pg = self.pgid;
        let read = |need: &ReadNeeded| match need {
            ReadNeeded::Data { offset, len } => Some(ReadRequest {
                pg,
                object: object.clone(),
                offset: *offset,
                len: *len,
                bypass_cache: false,
            }),
            _ => None,
        };
        let reads = needed.iter().map(read).collect::<Option<Vec<_>>>()?;
        let answers = needed.iter().map(|_| None).collect();
        Some((reads, Reading { then: Continuation::Reads(answers) }))
    }

    /// Runs the next step.
    ///
    /// # Errors
    /// Fails if the store has stopped.
    pub fn step<D: Device>(self, engine: &mut Engine<D>) -> Result<Step, StoreError> {
        let pgid = self.pgid;
        match self.state {
            State::Reads { object, needed } => answer_reads(engine, pgid, &object, &needed),
            State::Object(packing) => object_step(engine, pgid, packing),
            State::Bases { object, bases, reads_data } => {
                Ok(match has_bases(engine, pgid, &object, &bases)? {
                    true if reads_data => Step::Read(
                        reads_of(pgid, &object, &bases),
                        Reading { then: Continuation::Bases(object) },
                    ),
                    are_usable => Step::Done(QueryAnswer::Bases { are_usable }),
                })
            }
            State::Clones { search, removed } => {
                Ok(Step::Done(QueryAnswer::Clones(find_clones(engine, pgid, &search, &removed)?)))
            }
            State::List { range, found } => list_step(engine, pgid, range, found),
            State::Sizes { after } => Ok(Step::Done(QueryAnswer::Sizes(sizes(engine, pgid, &after)?))),
            State::Scrub(scrubbing) => scrubbing.step(engine),
            State::Coding(query) => shelves::answer(engine, pgid, *query),
        }
    }
}

/// Turns damage into `None` after logging it. Only an error of the store itself is returned.
pub(super) fn unless_damaged<T>(
    what: &dyn std::fmt::Display,
    result: Result<T, ReadError>,
) -> Result<Option<T>, StoreError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(ReadError::NoObject { .. }) => Ok(None),
        Err(ReadError::Store(error)) => Err(error),
        Err(error) => {
            log_damage(format_args!("an object cannot be read: {what}: {error}"));
            Ok(None)
        }
    }
}

/// Like [`unless_damaged`], for an object that is known to exist. Its absence is logged as damage.
fn known_to_be_there<T>(object: &ObjectKey, result: Result<T, ReadError>) -> Result<Option<T>, StoreError> {
    if let Err(error @ ReadError::NoObject { .. }) = &result {
        log_damage(format_args!("an object cannot be read: {object}: {error}"));
    }
    unless_damaged(object, result)
}

fn answer_reads<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    object: &ObjectKey,
    needed: &[ReadNeeded],
) -> Result<Step, StoreError> {
    let mut reads = Vec::new();
    let mut answers: SmallVec<Option<ReadResult>, 2> = SmallVec::new();
    for need in needed {
        let answer = match need {
            ReadNeeded::Data { offset, len } => {
                reads.push(ReadRequest {
                    pg: pgid,
                    object: object.clone(),
                    offset: *offset,
                    len: *len,
                    bypass_cache: false,
                });
                answers.push(None);
                continue;
            }
            &ReadNeeded::Sample { at, offset, len } => {
                let object = ObjectKey::new(ObjectId { snap: at, ..ObjectId::clone(object) });
                reads.push(ReadRequest { pg: pgid, object, offset, len, bypass_cache: false });
                answers.push(None);
                continue;
            }
            &ReadNeeded::Intact { offset } => match engine.check_block(pgid, object, offset) {
                // The change that creates it is still queued.
                Err(ReadError::NoObject { .. }) => ReadResult::Intact,
                checked => {
                    unless_damaged(object, checked)?.map_or(ReadResult::Unreadable, |()| ReadResult::Intact)
                }
            },
            ReadNeeded::Attrs => {
                state_of(engine, pgid, object)?.map_or(ReadResult::Unreadable, ReadResult::Attrs)
            }
            &ReadNeeded::Version { snap } => answer_version(engine, pgid, object, snap)?,
            &ReadNeeded::Changes { from, to } => {
                let version = |snap: SnapId| ObjectId { snap, ..ObjectId::clone(object) };
                let changes = changes(engine, pgid, from.map(version).as_ref(), to.map(version).as_ref());
                unless_damaged(object, changes)?.map_or(ReadResult::Unreadable, ReadResult::Changes)
            }
            ReadNeeded::Extents { offset, len } => {
                let extents = engine.extents(pgid, object, *offset, *len);
                known_to_be_there(object, extents)?.map_or(ReadResult::Unreadable, ReadResult::Extents)
            }
            ReadNeeded::OmapKeys(keys) => {
                let entries = engine.omap_get(pgid, object, keys);
                known_to_be_there(object, entries)?.map_or(ReadResult::Unreadable, ReadResult::OmapKeys)
            }
            ReadNeeded::OmapRange { after, prefix, max } => {
                let page = omap_range(engine, pgid, object, after, prefix, *max);
                known_to_be_there(object, page)?.unwrap_or(ReadResult::Unreadable)
            }
        };
        answers.push(Some(answer));
    }
    if reads.is_empty() {
        return Ok(Step::Done(QueryAnswer::Reads(answers.into_iter().flatten().collect())));
    }
    Ok(Step::Read(reads, Reading { then: Continuation::Reads(answers) }))
}

/// State of an object; `None` if it cannot be read or used.
pub(super) fn state_of<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    object: &ObjectKey,
) -> Result<Option<ObjectState>, StoreError> {
    let stat = match engine.stat(pgid, object) {
        Ok(stat) => Some(stat),
        Err(ReadError::NoObject { .. }) => None,
        Err(ReadError::Store(error)) => return Err(error),
        Err(error) => {
            log_damage(format_args!("an object cannot be read: {object}: {error}"));
            return Ok(None);
        }
    };
    let state = ObjectState::from_stored(stat);
    Ok(state.inspect_err(|error| tracing::error!(%object, %error, "an object cannot be used")).ok())
}

/// Oldest version of an object that may show it as it was at a snapshot. Versions are next to each other, the
/// oldest clone first and the head last.
fn answer_version<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    head: &ObjectKey,
    snap: SnapId,
) -> Result<ReadResult, StoreError> {
    let mut after = ObjectId { snap: SnapId(snap.0.saturating_sub(1)), ..ObjectId::clone(head) };
    loop {
        let next = engine.list(pgid, Some(&after), 1)?.pop();
        let is_version = |found: &ObjectId| {
            (found.hash, &found.name, &found.key, &found.namespace)
                == (head.hash, &head.name, &head.key, &head.namespace)
        };
        match next.filter(is_version) {
            // Pieces of a version that is on its way.
            Some(found) if found.pool != head.pool => after = found,
            Some(found) => {
                let at = found.snap;
                let state = state_of(engine, pgid, &ObjectKey::new(found))?;
                return Ok(state.map_or(ReadResult::UnreadableVersion { at }, |state| ReadResult::Version {
                    at,
                    state,
                }));
            }
            None => return Ok(ReadResult::Version { at: SnapId::HEAD, state: ObjectState::absent() }),
        }
    }
}

/// Differences between two versions of an object.
fn changes<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    from: Option<&ObjectId>,
    to: Option<&ObjectId>,
) -> Result<Changes, ReadError> {
    let mut extents = |version: Option<&ObjectId>| match version {
        Some(version) => match engine.extents(pgid, version, 0, u64::MAX) {
            // Its snapshot was removed meanwhile, which is noticed before the answer is used.
            Err(ReadError::NoObject { .. }) => Ok(Vec::new()),
            extents => extents,
        },
        None => Ok(Vec::new()),
    };
    let (before, now) = (extents(from)?, extents(to)?);
    let shared = match (from, to) {
        (Some(from), Some(to)) if !before.is_empty() && !now.is_empty() => {
            // The last block may be shared, too, although the object ends in it.
            let whole = |(offset, len): &(u64, u64)| (*offset, len.next_multiple_of(BLOCK_LEN as u64));
            engine.shared_extents(pgid, to, from, &now.iter().map(whole).collect::<Vec<_>>())?
        }
        _ => Vec::new(),
    };
    Ok(Changes { data: subtract(&now, &shared), zeros: subtract(&before, &now) })
}

/// Lists entries with the prefix. They are contiguous: from the later of `after` and `prefix` to the first
/// key without the prefix.
fn omap_range<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    object: &ObjectKey,
    after: &Bytes,
    prefix: &Bytes,
    max: u32,
) -> Result<ReadResult, ReadError> {
    let max = max as usize;
    let mut entries: Vec<(Bytes, Bytes)> = Vec::new();
    let is_inside = |key: &Bytes| key.starts_with(prefix);
    let mut from = after.clone();
    if !prefix.is_empty() && after < prefix {
        // The key that equals the prefix is included, but a listing begins after its start key.
        entries.extend(engine.omap_get(pgid, object, std::slice::from_ref(prefix))?);
        from = prefix.clone();
    }
    let first = (!from.is_empty()).then_some(&from[..]);
    let mut page = engine.omap_page(pgid, object, first, max + 1, OMAP_PAGE_LEN_MAX)?;
    let len: usize = page.iter().map(|(key, value)| key.len() + value.len()).sum();
    let is_cut = page.len() > max || (page.len() > 1 && len > OMAP_PAGE_LEN_MAX);
    // The last entry only shows that there are more.
    let next = if is_cut { page.pop() } else { None };
    entries.extend(page.into_iter().take_while(|(key, _)| is_inside(key)));
    let more = entries.len() > max || next.is_some_and(|(key, _)| is_inside(&key));
    entries.truncate(max);
    Ok(ReadResult::OmapRange { entries, more })
}

fn object_step<D: Device>(engine: &mut Engine<D>, pgid: PgId, packing: Packing) -> Result<Step, StoreError> {
    let absent = || Ok(Step::Done(QueryAnswer::Object(None)));
    let Packing { object, from, step_bytes, lost, is_delta, patch, chosen } = packing;
    let mut chosen = match chosen {
        Some(chosen) => chosen,
        None => {
            let Some(mut stat) = unless_damaged(&object, engine.stat(pgid, &object))? else {
                return absent();
            };
            let Some(version) = version_of(&object, &stat) else { return absent() };
            // A later piece names lost parts only to add those of this copy: they replace what the first has named.
            let names_lost = from == Progress::START || stat.xattrs.contains_key(LOST_XATTR);
            if names_lost && !lost.is_empty() && note_lost(&mut stat, &lost).is_err() {
                return absent();
            }
            let mut room = PieceLimit::new(&stat, &from, step_bytes);
            let (mut extents, mut next, mut search) = (Vec::new(), None, None);
            if let Progress::Data(offset) = from {
                let rest = stat.size.saturating_sub(offset);
                let all = engine.extents(pgid, &object, offset, rest);
                let Some(all) = unless_damaged(&object, all)? else { return absent() };
                let patched = patch
                    .as_ref()
                    .and_then(|patch| BaseSearch::of_patch(&object, (offset, rest), &all, patch));
                search = patched.map(Box::new);
                if search.is_none() {
                    let (first, rest) = room.extents(&subtract(&all, &lost));
                    let span = (offset, rest.unwrap_or(stat.size).saturating_sub(offset));
                    search = is_delta.then(|| Box::new(BaseSearch::new(&object, span, first.clone())));
                    (extents, next) = (first, rest.map(Progress::Data));
                }
            }
            let sent = if is_delta { &[][..] } else { &extents };
            let Some(shared) = unless_damaged(&object, shared_with_clone(engine, pgid, &object, sent))?
            else {
                return absent();
            };
            Chosen { stat, version, room, extents, shared, search, bases: Vec::new(), omap: Vec::new(), next }
        }
    };
    if let Some(mut search) = chosen.search.take() {
        let Some(has_ended) = unless_damaged(&object, search.step(engine, pgid, &object))? else {
            return absent();
        };
        if !has_ended {
            chosen.search = Some(search);
            let packing = Packing { object, from, step_bytes, lost, is_delta, patch, chosen: Some(chosen) };
            return Ok(Step::Again(Answering { pgid, state: State::Object(packing) }));
        }
        let Some(reads) = unless_damaged(&object, search.add_duplicates(engine, pgid, &object))? else {
            return absent();
        };
        if let Some(reads) = reads {
            chosen.search = Some(search);
            let packing = Packing { object, from, step_bytes, lost, is_delta, patch, chosen: Some(chosen) };
            return Ok(Step::Read(reads, Reading { then: Continuation::Object(pgid, packing) }));
        }
        chosen.leave_to_bases(*search, PieceLimit::new(&chosen.stat, &from, step_bytes));
    }
    // The omap follows after all data.
    if chosen.next.is_none() {
        let last = match &from {
            Progress::Omap(after) => after.clone(),
            Progress::Data(_) => Bytes::new(),
        };
        let last = chosen.omap.last().map_or(last, |(key, _)| key.clone());
        let after = (!last.is_empty()).then_some(&last[..]);
        let page = engine.omap_list(pgid, &object, after, STEP_PACKED_ENTRIES);
        let Some(page) = unless_damaged(&object, page)? else { return absent() };
        let may_have_more = page.len() == STEP_PACKED_ENTRIES;
        for (key, value) in page {
            if !chosen.room.takes_entry(&key, &value) {
                let last = chosen.omap.last().map_or(last, |(key, _)| key.clone());
                chosen.next = Some(Progress::Omap(last));
                break;
            }
            chosen.omap.push((key, value));
        }
        if chosen.next.is_none() && may_have_more {
            let packing = Packing { object, from, step_bytes, lost, is_delta, patch, chosen: Some(chosen) };
            return Ok(Step::Again(Answering { pgid, state: State::Object(packing) }));
        }
    }
    if unless_damaged(&object, set_digests(engine, pgid, &object, &mut chosen.bases))?.is_none() {
        return absent();
    }
    let read = |&(offset, len): &(u64, u64)| ReadRequest {
        pg: pgid,
        object: object.clone(),
        offset,
        len,
        bypass_cache: true,
    };
    let reads: Vec<ReadRequest> = chosen.extents.iter().map(read).collect();
    let packing = Packing { object, from, step_bytes, lost, is_delta, patch, chosen: Some(chosen) };
    let reading = Reading { then: Continuation::Object(pgid, packing) };
    if reads.is_empty() {
        return reading.finish(Vec::new());
    }
    Ok(Step::Read(reads, reading))
}

/// Parts of an object that the next older clone shares.
fn shared_with_clone<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    object: &ObjectId,
    extents: &[(u64, u64)],
) -> Result<Shared, ReadError> {
    if extents.is_empty() {
        return Ok(Shared::default());
    }
    let Some(clone) = engine.older_version(pgid, object)? else { return Ok(Shared::default()) };
    let ranges = engine.shared_extents(pgid, object, &clone, extents)?;
    Ok(Shared { clone: clone.snap, ranges })
}

/// Recorded version of an object. An object without one cannot be compared and counts as damaged.
pub(super) fn version_of(object: &ObjectId, stat: &Stat) -> Option<Version> {
    let version = stat.xattrs.get(VERSION_XATTR).map(|bytes| decode_version(bytes));
    if version.as_ref().is_none_or(Result::is_err) {
        tracing::error!(%object, "an object has no version");
    }
    version?.ok()
}

fn list_step<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    range: ListRange,
    mut found: Vec<(ObjectKey, Version)>,
) -> Result<Step, StoreError> {
    let done = |found| Ok(Step::Done(QueryAnswer::Listed(found)));
    let begin = match &range.begin {
        Position::Max => return done(found),
        Position::Min => None,
        Position::At(object) => Some(object.clone()),
    };
    let page = engine.list(pgid, begin.as_deref(), STEP_OBJECTS)?;
    let more = page.len() == STEP_OBJECTS;
    let mut last = None;
    for object in page {
        let object = ObjectKey::new(object);
        last = Some(object.clone());
        if object.pool == OWN_POOL {
            continue;
        }
        if found.len() == range.limit || !range.end.covers(&object) {
            return done(found);
        }
        let Some(stat) = unless_damaged(&object, engine.stat(pgid, &object))? else {
            return Ok(Step::Done(QueryAnswer::Damaged));
        };
        match version_of(&object, &stat) {
            Some(version) => found.push((object, version)),
            None => return Ok(Step::Done(QueryAnswer::Damaged)),
        }
    }
    match last {
        Some(last) if more => {
            let range = ListRange { begin: Position::At(last), ..range };
            Ok(Step::Again(Answering { pgid, state: State::List { range, found } }))
        }
        _ => done(found),
    }
}

/// The answer to [`ReadNeeded::Data`].
///
/// # Errors
/// Fails if the store has stopped.
pub fn read_result(read: Result<ReadData, ReadError>) -> Result<ReadResult, StoreError> {
    match read {
        Ok(data) => Ok(ReadResult::Data(data)),
        Err(ReadError::Store(error)) => Err(error),
        Err(error) => {
            log_damage(format_args!("an object cannot be read: {error}"));
            Ok(ReadResult::Unreadable)
        }
    }
}

impl Reading {
    pub(super) fn blocks(read: Box<BlockRead>) -> Reading {
        Reading { then: Continuation::Blocks(read) }
    }

    pub(super) fn scrub(scrubbing: Scrubbing) -> Reading {
        Reading { then: Continuation::Scrub(scrubbing) }
    }

    /// Continues with the results of the reads, in their order.
    ///
    /// # Errors
    /// Fails if the store has stopped.
    pub fn finish(self, reads: Vec<Result<ReadData, ReadError>>) -> Result<Step, StoreError> {
        match self.then {
            Continuation::Reads(answers) => {
                let mut reads = reads.into_iter();
                let mut results = SmallVec::new();
                for answer in answers {
                    let read = match answer {
                        Some(answer) => {
                            results.push(answer);
                            continue;
                        }
                        None => reads.next(),
                    };
                    results.push(read.map_or(Ok(ReadResult::Unreadable), read_result)?);
                }
                Ok(Step::Done(QueryAnswer::Reads(results)))
            }
            Continuation::Bases(object) => {
                let mut are_usable = true;
                for read in reads {
                    are_usable &= unless_damaged(&object, read)?.is_some();
                }
                Ok(Step::Done(QueryAnswer::Bases { are_usable }))
            }
            Continuation::Scrub(scrubbing) => scrubbing.read(reads),
            Continuation::Blocks(read) => read.finish(reads),
            Continuation::Object(pgid, packing) => packing.read(pgid, reads),
        }
    }
}

impl Packing {
    /// Packs the piece. It ends before a damaged block, so that another copy can send the rest.
    fn read(mut self, pgid: PgId, reads: Vec<Result<ReadData, ReadError>>) -> Result<Step, StoreError> {
        if let Some(duplicates) = self.chosen.as_mut().and_then(|it| it.search.as_mut()?.duplicates.as_mut())
        {
            duplicates.compare(reads)?;
            return Ok(Step::Again(Answering { pgid, state: State::Object(self) }));
        }
        let absent = Step::Done(QueryAnswer::Object(None));
        let Packing { object, from, step_bytes, lost, is_delta, patch, chosen: Some(mut chosen) } = self
        else {
            return Ok(absent);
        };
        let mut data = Vec::with_capacity(reads.len());
        for (read, (begin, _)) in reads.into_iter().zip(&chosen.extents) {
            let damaged_at = match &read {
                Err(ReadError::Corrupt { offset, .. } | ReadError::Device { offset, .. }) => {
                    Some((*offset).max(*begin))
                }
                _ => None,
            };
            match unless_damaged(&object, read)? {
                Some(read) => data.push(read),
                None => {
                    let end = damaged_at.filter(|end| from < Progress::Data(*end));
                    let Some(end) = end else { return Ok(absent) };
                    chosen.end_at(end);
                    let packing =
                        Packing { object, from, step_bytes, lost, is_delta, patch, chosen: Some(chosen) };
                    return Ok(Step::Again(Answering { pgid, state: State::Object(packing) }));
                }
            }
        }
        let Chosen { stat, version, extents, shared, bases, omap, next, .. } = chosen;
        let packed = pack(&stat, &from, &extents, &data, &omap, &shared);
        if let Err(error) = &packed {
            tracing::error!(%object, %error, "an object cannot be packed");
        }
        let piece = packed.ok().map(|data| (version, Piece { from, next, data, bases }));
        Ok(Step::Done(QueryAnswer::Object(piece)))
    }
}

impl Chosen {
    /// Leaves out what bases have. The rest may need more of the receiver's record, since its extents are shorter.
    fn leave_to_bases(&mut self, search: BaseSearch, mut room: PieceLimit) {
        if search.bases.is_empty() {
            return;
        }
        room.take_ranges(search.bases.iter().map(|base| base.ranges.len()).sum());
        let (extents, rest) = room.extents(&search.own);
        (self.room, self.extents, self.bases) = (room, extents, search.bases);
        if let Some(end) = rest {
            self.end_at(end);
        }
    }

    /// Ends the piece at an offset within its data.
    fn end_at(&mut self, end: u64) {
        let cut = |ranges: &mut Vec<(u64, u64)>| {
            ranges.retain_mut(|(offset, len)| {
                *len = (*len).min(end.saturating_sub(*offset));
                *len > 0
            });
        };
        cut(&mut self.extents);
        cut(&mut self.shared.ranges);
        self.bases.iter_mut().for_each(|base| cut(&mut base.ranges));
        self.bases.retain(|base| !base.ranges.is_empty());
        self.omap.clear();
        self.next = Some(Progress::Data(end));
    }
}

/// Next transaction that deletes a removed group, after [`super::begin_removal`]; `None` if nothing is left.
/// Call it again when the transaction is durable.
///
/// # Errors
/// Fails if the store has stopped.
pub fn sweep<D: Device>(engine: &mut Engine<D>, pgid: PgId) -> Result<Option<Transaction>, StoreError> {
    if !engine.collections().contains(&pgid) {
        return Ok(None);
    }
    let left = engine.list(pgid, None, STEP_OBJECTS)?;
    if left.is_empty() {
        return Ok(Some(Transaction { ops: vec![Op::RemoveCollection(pgid)] }));
    }
    debug_assert!(left.first() != Some(&*meta_object()), "the group was not made to be gone");
    let ops = left.into_iter().map(|object| Op::edit(pgid, object.into(), Edit::Remove)).collect();
    Ok(Some(Transaction { ops }))
}
