//! The stored values of a fast-path write, as [`super::form`] would encode them. See [`mod@cairn_wire::flat`].

use super::form::{self, LEVELS_FROM, VERSION};
use super::pg::journal_values;
use cairn_pg::{EntryKind, EntryNote, History, LogEntry, PgInfo, Position, Tally};
use cairn_wire::flat::{Flat, put_bytes};
use smallvec::SmallVec;

const LEVEL_2: u8 = LEVELS_FROM + 2;
/// Tags of `Position::Max`, `EntryKind::Modify` and `Some`.
const COMPLETE: u32 = 2;
const MODIFY: u32 = 0;
const SOME: u8 = 1;
const INLINE_LEN: usize = 384;

/// The info of a group and the entry that has led to it, as its journal stores them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalValues {
    pub(super) values: SmallVec<u8, INLINE_LEN>,
    pub(super) header_len: usize,
}

impl JournalValues {
    #[inline(always)]
    pub(crate) fn of(info: &PgInfo, entry: &LogEntry) -> JournalValues {
        let values = Self::flat(info, entry).unwrap_or_else(|| Self::general(info, entry));
        debug_assert_eq!(values, Self::general(info, entry));
        values
    }

    #[inline(always)]
    fn flat(info: &PgInfo, entry: &LogEntry) -> Option<JournalValues> {
        let mut bytes = [0; INLINE_LEN];
        let mut rest = &mut bytes[..];
        put_info(info, &mut rest)?;
        let header_len = INLINE_LEN - rest.len();
        put_entry(entry, &mut rest)?;
        let len = INLINE_LEN - rest.len();
        let mut values = SmallVec::from(bytes);
        values.truncate(len);
        Some(JournalValues { values, header_len })
    }

    #[inline(never)]
    fn general(info: &PgInfo, entry: &LogEntry) -> JournalValues {
        let (header, entries) = journal_values(info, std::slice::from_ref(entry));
        let values = header.iter().chain(&entries[0][..]).copied().collect();
        JournalValues { values, header_len: header.len() }
    }

    pub(crate) fn decode(&self) -> (PgInfo, LogEntry) {
        let (header, entry) = self.values.split_at(self.header_len);
        (
            form::decode(header).expect("it was encoded here"),
            form::decode(entry).expect("it was encoded here"),
        )
    }
}

macro_rules! put {
    ($out:ident: $($value:expr),*) => {{
        ($out.len() >= [$($value.len_min()),*].into_iter().sum()).then_some(())?;
        $($value.put($out)?;)*
    }};
}

#[inline(always)]
fn put_info(info: &PgInfo, out: &mut &mut [u8]) -> Option<()> {
    let &PgInfo {
        pgid,
        last_update,
        last_complete,
        log_tail,
        last_epoch_started,
        committed_to,
        last_backfill: Position::Max,
        tally: Tally { objects, bytes, is_estimate },
        born,
        ref history,
        split_bits,
    } = info
    else {
        return None;
    };
    let &History {
        epoch_created,
        last_epoch_started: started,
        last_epoch_clean,
        snaps_trimmed,
        last_scrub,
        same_interval_since,
        inconsistent_until,
    } = history;
    // Two whole branches, in which each field has a constant place.
    if is_estimate || inconsistent_until.0 != 0 || split_bits != 0 {
        put!(out: LEVEL_2, pgid, last_update, last_complete, log_tail, last_epoch_started, committed_to, COMPLETE);
        put!(out: objects, bytes, u8::from(is_estimate), born, epoch_created, started, last_epoch_clean);
        put!(out: snaps_trimmed, last_scrub, same_interval_since, inconsistent_until, split_bits);
    } else {
        put!(out: VERSION, pgid, last_update, last_complete, log_tail, last_epoch_started, committed_to, COMPLETE);
        put!(out: objects, bytes, born, epoch_created, started, last_epoch_clean);
        put!(out: snaps_trimmed, last_scrub, same_interval_since);
    }
    Some(())
}

#[inline(always)]
fn put_entry(entry: &LogEntry, out: &mut &mut [u8]) -> Option<()> {
    let LogEntry {
        version,
        prior_version,
        object,
        kind: EntryKind::Modify,
        len_change,
        request: Some(request),
        result,
        answered_below,
        dirty: Some(dirty),
        note: EntryNote::None,
    } = entry
    else {
        return None;
    };
    put!(out: LEVEL_2, version, prior_version, object);
    put!(out: MODIFY, len_change, SOME, request);
    put_bytes(result, out)?;
    put!(out: answered_below, SOME, dirty.begin, dirty.end);
    Some(())
}
