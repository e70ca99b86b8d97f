//! What `docs/internals/certificates.md` promises.

use super::events::{DAY_MS, Event, HOUR_MS};
use super::monitors::can_connect;
use super::world::{Machine, World};
use crate::authority::env::Env;
use crate::authority::{key, own};
use cairn_conf::lifetime;

/// Rounds of all agents after which everything is repaired.
const ROUNDS_MAX: usize = 6;

fn require(holds: bool, machine: &Machine, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{:?} {otherwise}", machine.host)) }
}

impl World {
    /// Holds after every event.
    pub fn check_safety(&mut self) -> Result<(), String> {
        let (now, map) = {
            let network = self.network();
            (network.time, network.monitors.state.osd_map().clone())
        };
        for machine in self.machines.values() {
            require(machine.has_monitor() || !machine.has_key(), machine, "has the key without a monitor")?;
            for files in &machine.identities {
                if self.seen.insert(std::fs::read_to_string(&files.cert).unwrap()) {
                    let signed = lifetime(&files.cert).unwrap().start.plus_ms(DAY_MS);
                    require(
                        signed.0.abs_diff(now.0) <= HOUR_MS,
                        machine,
                        "has a certificate by a wrong clock",
                    )?;
                }
                let is_back = machine.is_removed && !map.auth[files.load().unwrap().name()].is_revoked();
                require(!is_back, machine, "has rights after its removal")?;
            }
        }
        Ok(())
    }

    /// Ends all faults. The agents must then repair everything by themselves, except for `cut_off`.
    pub async fn settle(&mut self) -> Result<(), String> {
        self.trace.push("the faults end".to_owned());
        self.network().wrong_clock = None;
        self.network().loss_percent = 0;
        let all: Vec<u8> = self.machines.keys().copied().collect();
        for &n in &all {
            if self.machines[&n].keeper.is_none() {
                self.switch(n, true).await;
            }
        }
        let cut_off = std::mem::take(&mut self.cut_off);
        for round in 0..ROUNDS_MAX {
            for &n in all.iter().filter(|n| round == ROUNDS_MAX / 2 && cut_off.contains(n)) {
                self.step(n, Event::Recover).await?;
            }
            for &n in &all {
                self.step(n, Event::Check).await?;
            }
            if self.check_repaired().is_ok() {
                self.machines.retain(|_, machine| !machine.is_removed);
                return Ok(());
            }
        }
        self.check_repaired()
    }

    fn check_repaired(&self) -> Result<(), String> {
        self.elect();
        let (n, mon) = self.network().monitors.quorum.first().cloned().ok_or("there is no quorum")?;
        let (leader, state) = (&self.machines[&n], self.network().monitors.state.clone());
        let cas = key::trusted(&leader.layout).unwrap();
        for machine in self.machines.values() {
            let (host, layout, node) = (&machine.host, &machine.layout, machine.conf());
            let trusted = key::trusted(layout).unwrap();
            if machine.is_removed {
                let is_worthless = key::each_ca(&trusted).next().is_some_and(|ca| !cas.contains(ca));
                require(!machine.has_key() || is_worthless, machine, "keeps the key after its removal")?;
                continue;
            }
            for files in &machine.identities {
                let identity = files.load().unwrap();
                require(can_connect((host, &identity), (&leader.host, &mon)), machine, "is cut off")?;
                require(!own::is_due(&identity, None, host.now().wall).unwrap(), machine, "does not renew")?;
                let listed = state.osd_map().auth[identity.name()].keys.last();
                require(
                    listed.is_some_and(|key| key.expires >= identity.key().expires),
                    machine,
                    "does not report its renewal",
                )?;
            }
            let signs_at = key::address(layout, &node);
            let listed = state
                .services
                .nodes
                .nodes
                .iter()
                .find(|(name, _)| name.as_str() == node.name)
                .unwrap()
                .1
                .authority;
            require(
                signs_at.is_some() == machine.has_monitor() && listed == signs_at,
                machine,
                "does not sign",
            )?;
            // A replacement is lost with the only signer that knew of it.
            let is_ahead = !machine.has_key() && key::succeeds(&trusted, &cas);
            require(trusted == cas || is_ahead, machine, "has another CA")?;
        }
        Ok(())
    }
}
