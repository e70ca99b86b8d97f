//! Usage of a store in the form that the core needs.

use super::step_bytes;
use crate::core::{Space, Usage};
use cairn_store::Engine;
use cairn_store::device::Device;

/// Share of the store's index without its reserves that groups' logs may take, percent. The rest is for objects and
/// maps. Logs and maps grow while a backfill is due, and must not fill the index so far that it is refused.
const LOGS_SHARE_PERCENT: u64 = 60;
/// Index bytes of a log entry. Measured values are between 230 and 290 with the names of images' objects.
const LOG_ENTRY_BYTES: u64 = 320;
/// Share of the index, in percent, from which on the exact usage is needed, not only an upper bound.
const INDEX_SETTLED_PERCENT: u64 = 50;

/// Reads the usage, on the store's thread.
pub fn look<D: Device>(engine: &mut Engine<D>) -> Usage {
    let usage = engine.usage();
    // After a checkpoint the usage is exact, which the next reading will show.
    if usage.index_used_bytes > usage.index_settled_bytes
        && usage.index_used_bytes >= usage.index_bytes / 100 * INDEX_SETTLED_PERCENT
    {
        engine.request_checkpoint();
    }
    usage_of(&usage)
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
