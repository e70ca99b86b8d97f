//! History of the OSD map: increments for each stored epoch, and full maps at intervals.

use super::OsdCounts;
use super::timing::FULL_MAP_INTERVAL;
use cairn_mon_api::limits::MAX_MAPS_PER_MESSAGE;
use cairn_types::{Epoch, MapFault, OsdMap, OsdMapIncremental, SharedMap};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Bytes of upmaps, temporary sets and CRUSH maps in one batch of increments. It bounds the message, and what
/// an OSD has to store before it can act.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Most bytes of the entry of one placement group.
const PG_ENTRY_BYTES: usize = 64;

/// The epochs `first..=current` of the OSD map. There is a full map for `first` and an increment for every
/// later epoch, so every map can be rebuilt. Full maps share the memory of unchanged parts, and clones of the
/// history share all of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "HistoryPart", into = "HistoryPart")]
pub struct OsdMapHistory {
    current: OsdMap,
    counts: OsdCounts,
    full: SharedMap<Epoch, OsdMap>,
    increments: SharedMap<Epoch, Arc<OsdMapIncremental>>,
}

/// Consecutive epochs of the OSD map: the full map of the first one and the increments that follow.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryPart {
    first: OsdMap,
    increments: Vec<Arc<OsdMapIncremental>>,
}

impl From<OsdMapHistory> for HistoryPart {
    fn from(history: OsdMapHistory) -> Self {
        let first = history.full.values().next().cloned().unwrap_or(history.current);
        HistoryPart { first, increments: history.increments.values().cloned().collect() }
    }
}

impl TryFrom<HistoryPart> for OsdMapHistory {
    type Error = MapFault;

    fn try_from(HistoryPart { first, increments }: HistoryPart) -> Result<Self, MapFault> {
        first.check()?;
        let mut history = OsdMapHistory::new(first);
        increments.into_iter().try_for_each(|change| history.push(change))?;
        Ok(history)
    }
}

impl HistoryPart {
    pub fn first(&self) -> Epoch {
        self.first.epoch
    }
}

impl OsdMapHistory {
    /// Creates a history that starts with `map`.
    pub fn new(map: OsdMap) -> Self {
        OsdMapHistory {
            counts: OsdCounts::of(&map.osds),
            full: [(map.epoch, map.clone())].into_iter().collect(),
            increments: SharedMap::new(),
            current: map,
        }
    }

    /// Creates a history from its oldest map and all later changes.
    pub fn from_maps(first: OsdMap, increments: Vec<OsdMapIncremental>) -> Result<Self, MapFault> {
        HistoryPart { first, increments: increments.into_iter().map(Arc::new).collect() }.try_into()
    }

    /// The newest map.
    pub fn current(&self) -> &OsdMap {
        &self.current
    }

    /// OSD counts of the newest map.
    pub fn counts(&self) -> OsdCounts {
        self.counts
    }

    /// The oldest stored epoch.
    pub fn first(&self) -> Epoch {
        self.full.keys().next().copied().unwrap_or(self.current.epoch)
    }

    /// Adds the increment of the next epoch.
    pub fn push(&mut self, change: Arc<OsdMapIncremental>) -> Result<(), MapFault> {
        let next = self.current.apply(&change)?;
        let newest_full = self.full.keys().next_back().copied().unwrap_or_default();
        if next.epoch.0 - newest_full.0 >= FULL_MAP_INTERVAL {
            self.full.insert(next.epoch, next.clone());
        }
        self.increments.insert(next.epoch, change);
        self.counts.follow(&self.current.osds, &next.osds);
        self.current = next;
        Ok(())
    }

    /// Returns the map of an epoch, or `None` if it is no longer stored.
    pub fn map_at(&self, epoch: Epoch) -> Option<OsdMap> {
        if epoch > self.current.epoch {
            return None;
        }
        let (start, full) = self.full.range(..=epoch).last()?;
        self.increments
            .range(start.next()..)
            .take_while(|(at, _)| **at <= epoch)
            .try_fold(full.clone(), |map, (_, change)| map.apply(change).ok())
    }

    /// Returns the increments for `from..=to`, at most [`MAX_MAPS_PER_MESSAGE`], and fewer if they are large.
    pub fn increments(&self, from: Epoch, to: Epoch) -> Vec<OsdMapIncremental> {
        let wanted = self.increments.range(from..).take_while(|(at, _)| **at <= to);
        let mut bytes = 0;
        let fits = |(_, change): &(&Epoch, &Arc<OsdMapIncremental>)| {
            let is_first = bytes == 0;
            bytes += PG_ENTRY_BYTES * (change.pg_temp.len() + change.upmap.len() + change.upmap_items.len());
            bytes += change.crush.as_ref().map_or(0, |crush| crush.bytes().len());
            is_first || bytes <= BATCH_BYTES_MAX
        };
        wanted
            .take(MAX_MAPS_PER_MESSAGE as usize)
            .take_while(fits)
            .map(|(_, change)| OsdMapIncremental::clone(change))
            .collect()
    }

    /// Returns the epoch at which the history would start if everything before `first` were dropped: the
    /// newest full map up to `first`. No map has to be rebuilt for that.
    pub fn start_for(&self, first: Epoch) -> Epoch {
        let full = self.full.range(..=first.min(self.current.epoch)).last();
        full.map_or(self.first(), |(epoch, _)| *epoch)
    }

    /// Splits off the parts that can no longer change, each from one full map to the next. Also returns the
    /// remaining history from the newest full map on.
    pub fn split(&self) -> (Vec<HistoryPart>, OsdMapHistory) {
        let ends = self.full.keys().skip(1);
        let parts = self.full.values().zip(ends).map(|(first, end)| {
            let increments =
                self.increments.range(first.epoch.next()..=*end).map(|(_, change)| change.clone());
            HistoryPart { first: first.clone(), increments: increments.collect() }
        });
        let mut rest = self.clone();
        rest.trim(self.current.epoch);
        (parts.collect(), rest)
    }

    /// Reverses [`OsdMapHistory::split`].
    pub fn join(parts: Vec<HistoryPart>, rest: OsdMapHistory) -> Result<OsdMapHistory, MapFault> {
        let mut parts = parts.into_iter();
        let Some(mut whole) = parts.next() else { return Ok(rest) };
        whole.increments.extend(parts.flat_map(|part| part.increments));
        whole.increments.extend(rest.increments.values().cloned());
        whole.try_into()
    }

    /// Drops the epochs before [`OsdMapHistory::start_for`] `first`.
    pub fn trim(&mut self, first: Epoch) {
        let start = self.start_for(first);
        self.full.retain(|epoch, _| *epoch >= start);
        self.increments.retain(|epoch, _| *epoch > start);
    }
}
