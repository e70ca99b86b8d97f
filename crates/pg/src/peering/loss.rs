//! A group whose newest data is on no disk any more. It fails all operations until an operator gives it up, because
//! objects that are gone would read as zeros.

use super::prior::{is_decided, lost_through};
use crate::Canary;
use crate::Pg;
use crate::effect::Reply;
use crate::info::PgInfo;
use crate::interval::PgMap;
use crate::state::State;
use cairn_types::{Epoch, OsdId};
use std::collections::BTreeMap;

pub(super) enum Loss {
    /// Nothing is lost, or a disk that is down may still show that.
    None,
    Unaccepted,
    GivenUp,
}

impl Pg {
    /// Sets the epoch in which an operator last gave up this group.
    pub fn set_given_up(&mut self, epoch: Epoch) {
        self.given_up = epoch;
    }

    /// Epoch before which no interval needs a witness. A complete copy that took part in an activation has the log of
    /// all before it, even if that activation never ended.
    pub(super) fn witnessed_until(&self, infos: &BTreeMap<OsdId, &PgInfo>) -> Epoch {
        let activated =
            infos.values().filter(|info| !info.is_incomplete()).map(|info| info.last_epoch_started);
        activated.fold(self.info.history.last_epoch_started, Epoch::max)
    }

    pub(super) fn loss(&self, map: &PgMap, infos: &BTreeMap<OsdId, &PgInfo>) -> Loss {
        let started = self.witnessed_until(infos);
        let is_checked = !Canary::ServeWithoutLostData.is_on();
        match lost_through(&self.past, started, map, infos)
            .filter(|_| is_checked && is_decided(&self.past, started, map, infos))
        {
            None => Loss::None,
            Some(last) if last < self.given_up => Loss::GivenUp,
            Some(_) => Loss::Unaccepted,
        }
    }

    pub(super) fn fail_as_lost(&mut self) {
        self.set_state(State::Incomplete);
        self.peering.is_lost = true;
        self.end_all_ops(&Reply::Lost);
    }

    /// Returns whether all operations fail with [`Reply::Lost`].
    pub fn is_lost(&self) -> bool {
        self.peering.is_lost
    }
}
