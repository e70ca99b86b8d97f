//! The start order: a VM that has one waits while a VM with a lower one boots, on whatever machine.

use crate::{Phase, State, Vm, VmName};
use cairn_core::Steady;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time for which a VM that does not come up holds back the others.
const START_MAX: Duration = Duration::from_secs(60);

/// A VM with a start order that this leader has seen starting.
#[derive(Clone, Copy, Debug)]
struct Boot {
    order: u16,
    is_running: bool,
    /// The others wait until then.
    until: Steady,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Boots(BTreeMap<VmName, Boot>);

impl Boots {
    pub fn follow(&mut self, state: &State, now: Steady) {
        let before = std::mem::take(&mut self.0);
        let waits_above = before.values().filter(|boot| now < boot.until).map(|boot| boot.order).min();
        for (name, vm) in state.vms.iter().filter(|(_, vm)| vm.is_wanted()) {
            let Some(order) = vm.spec.startup.order else { continue };
            let boot = match (vm.placement.phase, before.get(name).copied()) {
                (Phase::Started, Some(boot)) if boot.is_running => boot,
                (Phase::Started, Some(_)) => {
                    let delay = Duration::from_secs(vm.spec.startup.delay_s.into());
                    Boot { order, is_running: true, until: now + delay }
                }
                (Phase::Starting | Phase::Recovery, known) => {
                    // Its time begins when it has its turn.
                    let has_turn = waits_above.is_none_or(|lowest| order <= lowest);
                    let new = Boot { order, is_running: false, until: now + START_MAX };
                    known.filter(|boot| !boot.is_running && has_turn).unwrap_or(new)
                }
                _ => continue,
            };
            self.0.insert(name.clone(), boot);
        }
    }

    pub fn has_turn(&self, vm: &Vm, now: Steady) -> bool {
        let is_next = |order| self.0.values().all(|boot| order <= boot.order || boot.until <= now);
        vm.spec.startup.order.is_none_or(is_next)
    }
}
