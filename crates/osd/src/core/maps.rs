//! All epochs of the OSD map that may still be needed.
//!
//! Memory holds the oldest epoch in the form that groups use, and the change to each later epoch. So an
//! epoch's cost does not depend on the size of the map. To learn a group's past, follow the changes from the
//! oldest epoch on (`past.rs`).

use super::view::{Change, View};
use cairn_mon_api::MapBatch;
use cairn_types::{Epoch, MapFault, OsdMap, OsdMapIncremental, PoolId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use thiserror::Error;

/// Error in a batch of maps.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(super) enum MapsError {
    /// The maps do not follow the newest one here: request them again.
    #[error("the maps do not follow the newest one here")]
    Gap,
    /// A map is invalid.
    #[error("the map of {epoch} is invalid: {why}")]
    Bad { epoch: Epoch, why: String },
}

/// Maps that were accepted from a batch.
#[derive(Debug, Default)]
pub(super) struct Taken {
    /// Epoch of a new start: all earlier epochs are forgotten.
    pub restart: Option<Epoch>,
    /// Whole map to store.
    pub full: Option<Arc<OsdMap>>,
    pub increments: Vec<OsdMapIncremental>,
}

impl Taken {
    pub fn is_empty(&self) -> bool {
        self.restart.is_none() && self.increments.is_empty()
    }
}

/// Newest map, and the stored epochs before it.
#[derive(Clone, Debug, Default)]
pub(super) struct Maps {
    current: Option<Arc<OsdMap>>,
    /// Oldest epoch that is kept.
    oldest: Option<View>,
    /// Changes to each epoch after the oldest.
    changes: BTreeMap<Epoch, Arc<Change>>,
    /// Epochs of which the store has a whole map.
    fulls: BTreeSet<Epoch>,
}

impl Maps {
    pub fn load(full: OsdMap, increments: &[OsdMapIncremental]) -> Result<Maps, MapsError> {
        let mut maps = Maps::default();
        maps.start_from(full)?;
        increments.iter().try_for_each(|change| maps.follow(change))?;
        maps.check()?;
        Ok(maps)
    }

    fn start_from(&mut self, full: OsdMap) -> Result<(), MapsError> {
        self.oldest = Some(View::of(&full)?);
        self.changes.clear();
        self.fulls = BTreeSet::from([full.epoch]);
        self.current = Some(Arc::new(full));
        self.check()
    }

    fn follow(&mut self, increment: &OsdMapIncremental) -> Result<(), MapsError> {
        let current = self.current.as_mut().ok_or(MapsError::Gap)?;
        let bad = |fault: MapFault| MapsError::Bad { epoch: increment.epoch, why: fault.to_string() };
        // Changed in place: after an error the maps are not used any more.
        Arc::make_mut(current).follow(increment).map_err(bad)?;
        self.changes.insert(increment.epoch, Arc::new(Change::of(increment)?));
        Ok(())
    }

    fn check(&self) -> Result<(), MapsError> {
        let Some(map) = &self.current else { return Ok(()) };
        map.check().map_err(|fault| MapsError::Bad { epoch: map.epoch, why: fault.to_string() })
    }

    /// Epochs between two whole maps while space is short. Nothing is trimmed while a group is unclean; with this
    /// interval, the number of whole maps grows only with the logarithm of the epochs.
    pub fn sparse_interval(&self) -> u32 {
        self.fulls.last().map_or(0, |newest| newest.0.saturating_sub(self.oldest().0) / 4)
    }

    /// Accepts the new maps of a batch. If it starts with a whole map, all earlier epochs are forgotten.
    pub fn take(&mut self, batch: MapBatch, full_map_interval: u32) -> Result<Taken, MapsError> {
        let mut taken = Taken::default();
        if let Some(full) = batch.full
            && full.epoch > self.epoch()
        {
            taken.restart = Some(full.epoch);
            self.start_from(full)?;
            taken.full = self.current.clone();
        }
        for change in batch.increments {
            if change.epoch <= self.epoch() {
                continue;
            }
            if change.epoch != self.epoch().next() {
                // Maps before the gap were accepted.
                return if taken.is_empty() { Err(MapsError::Gap) } else { Ok(taken) };
            }
            self.follow(&change)?;
            taken.increments.push(change);
        }
        self.check()?;
        // Keeps a whole map now and then, so that there is one to start from when older ones are deleted.
        let newest_full = self.fulls.last().copied().unwrap_or_default();
        if taken.full.is_none() && self.epoch().0 >= newest_full.0.saturating_add(full_map_interval) {
            self.fulls.insert(self.epoch());
            taken.full = self.current.clone();
        }
        Ok(taken)
    }

    /// Forgets unneeded epochs: those before the last whole map that is not newer than `needed`. Returns the
    /// epoch of that map if there were any.
    pub fn trim(&mut self, needed: Epoch) -> Option<Epoch> {
        let first = *self.fulls.range(..=needed).next_back()?;
        let oldest = self.oldest.as_mut().filter(|oldest| oldest.epoch < first)?;
        let kept = self.changes.split_off(&first.next());
        std::mem::replace(&mut self.changes, kept).values().for_each(|change| oldest.follow(change));
        self.fulls = self.fulls.split_off(&first);
        Some(first)
    }

    /// Epoch of the newest map; 0 if there is none.
    pub fn epoch(&self) -> Epoch {
        self.current.as_ref().map_or(Epoch(0), |map| map.epoch)
    }

    /// Oldest epoch that is kept; 0 if there is none.
    pub fn oldest(&self) -> Epoch {
        self.oldest.as_ref().map_or(Epoch(0), |view| view.epoch)
    }

    pub fn current(&self) -> Option<&Arc<OsdMap>> {
        self.current.as_ref()
    }

    /// Oldest epoch that is kept, as a start to follow the changes from.
    pub fn oldest_view(&self) -> Option<View> {
        self.oldest.clone()
    }

    /// Change from `epoch` to the next one; `None` for the newest.
    pub fn change_after(&self, epoch: Epoch) -> Option<Arc<Change>> {
        self.changes.get(&epoch.next()).cloned()
    }

    /// First epoch of a pool. Exact if the pool was created within the epochs that are kept; otherwise 1.
    /// (Copies that know the true, later epoch overrule one that is too early.)
    pub fn pool_created(&self, pool: PoolId) -> Epoch {
        if self.oldest.as_ref().is_none_or(|oldest| oldest.has_pool(pool)) {
            return Epoch(1);
        }
        let made = self.changes.iter().find(|(_, change)| change.makes_pool(pool));
        made.map_or(Epoch(1), |(epoch, _)| *epoch)
    }
}
