//! Usage of a store in the form that the core needs.

use super::step_bytes;
use crate::core::{Growth, Space, Usage};
use cairn_store::device::Device;
use cairn_store::limits::INDEX_FILL_SHARE;
use cairn_store::{Capacity, Engine};

/// Share of the store's index without its reserves that groups' logs may take, percent. The rest is for objects and
/// maps. Logs and maps grow while a backfill is due, and must not fill the index so far that it is refused.
const LOGS_SHARE_PERCENT: u64 = 60;
/// Index bytes of a log entry. Measured values are between 230 and 290 with the names of images' objects.
const LOG_ENTRY_BYTES: u64 = 320;
/// Share of a fixed index, in percent, from which on the exact usage is needed, not only an upper bound.
const INDEX_SETTLED_PERCENT: u64 = 50;
/// Share (1 / n) of the free data space that a growing index is offered until the next reading.
const OFFER_SHARE: u64 = 4;
/// Entries that even a small index is offered, in bytes, if the data space pays for them. All peers share them, and
/// each one's part must hold the first write to an object after a snapshot.
const OFFER_LEAST_BYTES: u64 = 8 << 20;
/// Number of readings without a change after which the size of the metadata is brought up to date.
const QUIET_READINGS: u64 = 4;

/// Reads the usage.
pub fn look<D: Device>(engine: &mut Engine<D>) -> Usage {
    let stored = engine.usage();
    let mut usage = Usage {
        device_progress: engine.device_progress(),
        holds: engine.counters().holds,
        damage: engine.metadata_damage(),
        read_errors: engine.read_errors(),
        ..usage_of(&stored)
    };
    let mut vague_from = stored.index_bytes / 100 * INDEX_SETTLED_PERCENT;
    if let Capacity::Growing { taken_bytes } = engine.index_capacity() {
        join(&mut usage, taken_bytes);
        let Space { total_bytes, used_bytes, reserve_bytes, .. } = usage.index;
        vague_from = used_bytes.midpoint(total_bytes - reserve_bytes);
    }
    // After a checkpoint the usage is exact, which the next reading will show.
    if stored.index_used_bytes > stored.index_settled_bytes && stored.index_used_bytes >= vague_from {
        engine.request_checkpoint();
    }
    engine.checkpoint_if_quiet(QUIET_READINGS);
    usage
}

/// Makes one space of both: entries beyond the clients' share of the index region count as used data space. A part of
/// the free data space is set aside for more of them, so that no byte is promised twice.
fn join(Usage { data, index, growth, .. }: &mut Usage, taken_bytes: u64) {
    let (own, entries) = (index.total_bytes - index.reserve_bytes, index.used_bytes);
    let overflow = (entries.saturating_sub(own) * INDEX_FILL_SHARE).max(taken_bytes);
    // What the data region cannot pay for comes out of the reserve, which so has an end.
    let left = data.total_bytes.saturating_sub(data.reserve_bytes + data.used_bytes);
    let paid = overflow.min(left);
    let covered = own + paid / INDEX_FILL_SHARE;
    let room = ((left - paid) / OFFER_SHARE / INDEX_FILL_SHARE).min(OFFER_LEAST_BYTES.max(own / 2));
    let offer = room.saturating_sub(covered.saturating_sub(entries));
    data.used_bytes += paid;
    data.used_at_most_bytes += paid;
    data.reserve_bytes += offer * INDEX_FILL_SHARE;
    index.total_bytes = covered + offer + index.reserve_bytes;
    *growth =
        Some(Growth { overflow_bytes: paid, metadata_bytes: entries.min(own) * INDEX_FILL_SHARE + overflow });
}

fn usage_of(usage: &cairn_store::Usage) -> Usage {
    let data = Space {
        total_bytes: usage.data_bytes,
        used_bytes: usage.used_bytes,
        used_at_most_bytes: usage.used_bytes + usage.queued_bytes,
        reserve_bytes: usage.reserve_bytes,
    };
    // The store does not enforce its limit on an OSD. A store of an older release may have reached it, so the reserve
    // ends above it.
    let beyond = usage.index_reserve_bytes;
    let index = Space {
        total_bytes: usage.index_bytes + beyond,
        used_bytes: usage.index_settled_bytes,
        used_at_most_bytes: usage.index_used_bytes,
        reserve_bytes: usage.index_reserve_bytes + usage.index_copies_bytes + beyond,
    };
    Usage {
        data,
        index,
        log_entries_max: index.total_bytes.saturating_sub(index.reserve_bytes) / 100 * LOGS_SHARE_PERCENT
            / LOG_ENTRY_BYTES,
        step_bytes: step_bytes(usage.log_bytes),
        ..Usage::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_beyond_its_region_is_data_and_runs_out_with_it() {
        let mut before = 400_000;
        for entries in (0..120_000).step_by(100) {
            let data = Space { total_bytes: 1_000_000, used_bytes: 400_000, ..Space::default() };
            let index =
                Space { total_bytes: 6_000, used_bytes: entries, reserve_bytes: 2_000, ..Space::default() };
            let mut usage = Usage { data, index, ..Usage::default() };
            join(&mut usage, 0);
            let used = usage.used_bytes();
            assert!((before..=before + 600).contains(&used), "a jump from {before} to {used}");
            assert_eq!(usage.metadata_bytes(), 6 * entries);
            let for_clients = usage.index.total_bytes - usage.index.reserve_bytes;
            assert_eq!(for_clients > entries, used < 1_000_000, "at {entries}");
            let free_data = usage.data.total_bytes - usage.data.reserve_bytes - used;
            assert!(6 * (for_clients - 4_000) + free_data <= 600_000, "promised twice at {entries}");
            before = used;
        }
    }

    #[test]
    fn a_small_empty_disk_whose_index_has_outgrown_its_region_has_room_for_many_peers() {
        let data = Space { total_bytes: 456 << 20, ..Space::default() };
        let index =
            Space { total_bytes: 3 << 20, used_bytes: 4 << 20, reserve_bytes: 1 << 20, ..Space::default() };
        let mut usage = Usage { data, index, ..Usage::default() };
        join(&mut usage, 0);
        let free = usage.index.total_bytes - usage.index.reserve_bytes - usage.index.used_bytes;
        // 44 bytes for each block of an object that a snapshot shares, in the credit of one of 60 peers.
        assert!(free / (2 * 60 + 1) > 44 * 1_024, "{free} bytes");
    }

    #[test]
    fn groups_logs_get_a_share_of_the_index() {
        let usage = cairn_store::Usage { index_bytes: 40 << 20, ..cairn_store::Usage::default() };
        // 60 % of 40 MiB at 320 bytes each.
        assert_eq!(usage_of(&usage).log_entries_max, 78_643);
        let with_reserves =
            cairn_store::Usage { index_reserve_bytes: 5 << 20, index_copies_bytes: 5 << 20, ..usage };
        assert_eq!(usage_of(&with_reserves).log_entries_max, 58_982);
        assert_eq!(usage_of(&cairn_store::Usage::default()).log_entries_max, 0);
    }
}
