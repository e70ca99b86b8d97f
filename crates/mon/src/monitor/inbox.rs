//! What waits at the leader until its lease covers the time of arrival. With round trips that are shorter than the
//! lease, that is the same turn.

use super::Origin;
use cairn_core::Steady;
use cairn_ha::Renewal;
use cairn_mon_api::Call;
use cairn_types::{HostName, MonId};
use std::collections::VecDeque;

/// Renewals that may wait: those of 128 machines for 4 s. Further ones count as lost. The leader limits calls itself.
const RENEWALS_MAX: usize = 1_024;

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "few wait, and only for a round trip")]
pub(super) enum Input {
    Call(Origin, Call),
    Renewal { via: MonId, node: HostName, renewal: Box<Renewal> },
}

/// Inputs in the order of their arrival.
#[derive(Clone, Debug, Default)]
pub(super) struct Inbox {
    inputs: VecDeque<(Steady, Input)>,
    renewals: usize,
}

impl Inbox {
    pub fn push(&mut self, now: Steady, input: Input) {
        let renewals = self.renewals + usize::from(matches!(input, Input::Renewal { .. }));
        if renewals <= RENEWALS_MAX {
            self.renewals = renewals;
            self.inputs.push_back((now, input));
        }
    }

    pub fn pop(&mut self, before: Steady) -> Option<(Steady, Input)> {
        let (at, input) = self.inputs.pop_front_if(|(at, _)| *at < before)?;
        self.renewals -= usize::from(matches!(input, Input::Renewal { .. }));
        Some((at, input))
    }
}
