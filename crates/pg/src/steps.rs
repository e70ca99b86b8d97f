//! Steps for lists that may be as long as the log or the group. They are stored, removed and sent in parts,
//! since stores limit their transactions and the wire limits messages.
//!
//! Costs are upper bounds of the bytes in the record of a store's transaction. They exceed the size in a
//! message.

use crate::log::LogEntry;
use crate::missing::MissingItem;
use cairn_types::ObjectKey;

/// Cost of a log entry's key and its fields of fixed length.
const ENTRY_BYTES: usize = 158;
/// Cost of an entry in the missing set without names, which stand in both key and value.
const MISSING_BYTES: usize = 160;
/// Cost of a summary of missed changes without its ranges.
const SUMMARY_BYTES: usize = 64;
/// Cost of the key of an entry that is removed from the missing set.
const MISSING_KEY_BYTES: usize = 80;
/// Cost of removing an object, without names. An object that does not exist is created first, so the names
/// occur twice.
const REMOVAL_BYTES: usize = 200;

/// Cost of removing an object.
pub(crate) fn removal_bytes(object: &ObjectKey) -> usize {
    REMOVAL_BYTES + 2 * object.names_len()
}

/// Cost of removing an object from the missing set.
pub(crate) fn found_bytes(object: &ObjectKey) -> usize {
    MISSING_KEY_BYTES + object.names_len()
}

/// Cost of adding an object to the missing set.
pub(crate) fn missing_bytes(object: &ObjectKey, item: &MissingItem) -> usize {
    let undone = item.undone.iter().map(entry_bytes);
    let summary = item.missed.as_ref().map_or(0, |missed| SUMMARY_BYTES + size_of_val(&missed.dirty[..]));
    MISSING_BYTES + 2 * object.names_len() + undone.sum::<usize>() + summary
}

fn entry_bytes(entry: &LogEntry) -> usize {
    ENTRY_BYTES + entry.object.names_len() + entry.result.len()
}

/// Cost of taking over a log entry. Its object may leave the missing set and be removed, or become missing.
pub(crate) fn merge_bytes(entry: &LogEntry) -> usize {
    entry_bytes(entry) + removal_bytes(&entry.object) + found_bytes(&entry.object)
}

/// First items, as many as fit into `bytes` but at least one, and whether more follow.
pub(crate) fn first_step<T>(
    items: impl IntoIterator<Item = T>,
    bytes: usize,
    cost: impl Fn(&T) -> usize,
) -> (Vec<T>, bool) {
    let (mut step, mut step_bytes) = (Vec::new(), 0);
    for item in items {
        step_bytes += cost(&item);
        if step_bytes > bytes && !step.is_empty() {
            return (step, true);
        }
        step.push(item);
    }
    (step, false)
}

/// Splits items into such steps.
pub(crate) fn in_steps<T>(items: Vec<T>, bytes: usize, cost: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut steps: Vec<Vec<T>> = Vec::new();
    let mut step_bytes = 0;
    for item in items {
        let item_bytes = cost(&item);
        step_bytes += item_bytes;
        match steps.last_mut() {
            Some(step) if step_bytes <= bytes => step.push(item),
            _ => {
                step_bytes = item_bytes;
                steps.push(vec![item]);
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_hold_what_fits_and_at_least_one() {
        let items = vec![3, 4, 5, 90, 1, 1];
        let steps = in_steps(items.clone(), 8, |item| *item);
        assert_eq!(steps, [vec![3, 4], vec![5], vec![90], vec![1, 1]]);
        assert_eq!(first_step(items.clone(), 8, |item| *item), (vec![3, 4], true));
        assert_eq!(first_step(items[3..].to_vec(), 8, |item| *item), (vec![90], true));
        assert_eq!(first_step(items[4..].to_vec(), 8, |item| *item), (vec![1, 1], false));
        assert_eq!(first_step(Vec::<usize>::new(), 8, |item| *item), (Vec::new(), false));
    }
}
