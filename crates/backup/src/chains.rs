//! Which layers lead to a state, and which of them are worth merging.

use crate::{Layer, State};
use std::collections::{BTreeMap, BTreeSet};

/// A layer is rewritten once the next one has a quarter of its size. Otherwise, pruning would copy a whole disk each day.
const MERGE_RATIO: u64 = 4;
/// A layer up to this size in bytes is always worth rewriting.
const SMALL_LEN: u64 = 8 << 20;

/// The best way to each state: with the fewest damaged layers, and then with the fewest layers.
#[derive(Debug)]
pub struct Chains {
    last: BTreeMap<State, Layer>,
}

impl Chains {
    pub(crate) fn new(layers: &[Layer]) -> Chains {
        let mut leaving: BTreeMap<State, Vec<&Layer>> = BTreeMap::new();
        for layer in layers.iter().filter(|layer| layer.to != State::EMPTY) {
            leaving.entry(layer.from).or_default().push(layer);
        }
        let onward = |from: State, damaged: u32, length: u32| {
            let layers = leaving.get(&from).into_iter().flatten();
            layers.map(move |layer| (damaged + u32::from(layer.is_damaged), length + 1, *layer))
        };
        let (mut open, mut last) = (BTreeSet::from_iter(onward(State::EMPTY, 0, 0)), BTreeMap::new());
        while let Some((damaged, length, layer)) = open.pop_first() {
            last.entry(layer.to).or_insert_with(|| {
                open.extend(onward(layer.to, damaged, length));
                layer.clone()
            });
        }
        Chains { last }
    }

    /// The layers of a state, in the order in which they are applied. `None` if one is missing.
    pub fn to(&self, state: State) -> Option<Vec<&Layer>> {
        let backwards =
            std::iter::successors(Some(self.last.get(&state)?), |layer| self.last.get(&layer.from));
        let mut chain: Vec<&Layer> = backwards.collect();
        chain.reverse();
        Some(chain)
    }

    /// Whether a new backup can build on a state.
    pub fn is_sound(&self, state: State) -> bool {
        self.to(state).is_some_and(|chain| chain.iter().all(|layer| !layer.is_damaged))
    }

    pub(crate) fn needed(&self, kept: &BTreeSet<State>) -> BTreeSet<&Layer> {
        kept.iter().filter_map(|state| self.to(*state)).flatten().collect()
    }

    /// The smallest two layers between which no backup ends, if they are worth merging.
    pub(crate) fn next_merge(&self, kept: &BTreeSet<State>) -> Option<(&Layer, &Layer)> {
        let needed = self.needed(kept);
        let pairs = needed.iter().filter_map(|second| Some((self.last.get(&second.from)?, *second)));
        let is_due = |(first, second): &(&Layer, &Layer)| {
            !kept.contains(&first.to)
                && !first.is_damaged
                && !second.is_damaged
                && first.len <= SMALL_LEN.max(second.len.saturating_mul(MERGE_RATIO))
                && needed.iter().filter(|other| other.from == first.to).count() == 1
        };
        pairs.filter(is_due).min_by_key(|(first, second)| first.len.saturating_add(second.len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(number: u64) -> State {
        State::parse(&format!("{number:016x}")).unwrap()
    }

    fn layer(from: u64, to: u64, len: u64) -> Layer {
        Layer { from: state(from), to: state(to), len, checksum: String::new(), is_damaged: false }
    }

    #[test]
    fn a_merged_layer_replaces_its_parts_unless_it_is_damaged() {
        let mut layers = [layer(0, 1, 1), layer(1, 2, 1), layer(0, 2, 1), layer(2, 1, 1), layer(7, 8, 1)];
        assert_eq!(Chains::new(&layers).to(state(2)), Some(vec![&layers[2]]));
        layers[2].is_damaged = true;
        assert_eq!(Chains::new(&layers).to(state(2)), Some(vec![&layers[0], &layers[1]]));
        assert_eq!(Chains::new(&layers).to(state(8)), None);
    }

    #[test]
    fn a_layer_on_which_two_others_build_is_not_copied() {
        let chains = Chains::new(&[layer(0, 1, 1), layer(1, 2, 1), layer(1, 3, 1)]);
        assert_eq!(chains.next_merge(&[state(2), state(3)].into()), None);
        assert!(chains.next_merge(&[state(2)].into()).is_some());
    }

    /// A disk of 1000 GiB of which another 5 GiB change each day; seven backups are kept.
    #[test]
    fn three_years_keep_chains_short_and_rewrite_little() {
        const DISK: u64 = 1_000 << 30;
        const DAILY: u64 = 5 << 30;
        let (mut layers, mut rewritten) = (vec![layer(0, 1, DISK)], 0);
        for day in 2..1_100_u64 {
            layers.push(layer(day - 1, day, DAILY));
            let kept = (day.saturating_sub(6).max(1)..=day).map(state).collect();
            while let Some((first, second)) = Chains::new(&layers).next_merge(&kept) {
                let len = DISK.min(first.len + second.len);
                layers.retain(|layer| layer != first && layer != second);
                layers.push(Layer { from: first.from, len, ..second.clone() });
                rewritten += len;
            }
            assert!(layers.len() <= 10, "day {day}: {layers:?}");
            assert!(layers.iter().map(|layer| layer.len).sum::<u64>() <= DISK * 4 / 3 + 6 * DAILY);
        }
        assert!(rewritten / 1_100 < DISK / 15, "{} GiB a day", (rewritten / 1_100) >> 30);
    }
}
