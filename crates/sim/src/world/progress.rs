//! What must hold *during* a partial fault: all PGs serve, no more than one faulty host is out, and health is right.

use super::World;
use crate::network::HostId;
use crate::plan::{Partial, Proc};
use crate::timeline::Instant;
use cairn_types::{HealthCode, OsdId, OsdMap, PgId};
use std::collections::{BTreeMap, BTreeSet};

/// Time after the beginning of a fault from which on the cluster must serve.
const RECOVERED_MS: u64 = 10_000;
/// Longest pause of a PG or an operation after that. Growth and splits make PGs peer.
const PAUSE_MAX_MS: u64 = 3_000;

/// What the checks remember between two looks.
#[derive(Default)]
pub(super) struct Progress {
    /// The time at which each PG was last seen serving, or first seen at all.
    served_at: BTreeMap<PgId, Instant>,
    /// Number of answered operations that were checked.
    waits: usize,
    out: Option<HostId>,
}

impl World {
    pub(super) fn check_progress(&mut self) -> Result<(), String> {
        let Some((since, fault)) = self.half_broken.fault.clone() else { return Ok(()) };
        let (now, deadline) = (self.now(), since.plus_ms(RECOVERED_MS));
        let is_late = |from: Instant, to: Instant| to > deadline.max(from.plus_ms(PAUSE_MAX_MS));
        let map = self.checks.newest_map().ok_or("there is no map")?.clone();
        let serving = self.serving(&map);
        for pg in
            map.pools.iter().flat_map(|(&pool, info)| (0..info.pg_num).map(move |seed| PgId { pool, seed }))
        {
            let at = self.progress.served_at.entry(pg).or_insert(now);
            if serving.contains(&pg) {
                *at = now;
            } else if is_late(*at, now) {
                return Err(format!("{pg} has not served since {at}"));
            }
        }
        let waits =
            &self.checks.waits()[std::mem::replace(&mut self.progress.waits, self.checks.waits().len())..];
        let answered = waits.iter().map(|wait| (wait.sent, Instant(wait.sent.0 + wait.us)));
        let open = self.clients.values().filter_map(|client| Some((client.oldest_sent()?, now)));
        if let Some((sent, _)) = answered.chain(open).find(|(sent, until)| is_late(*sent, *until)) {
            return Err(format!("an operation has waited since {sent}"));
        }
        if now <= deadline {
            return Ok(());
        }
        let faulty: Vec<HostId> = match fault {
            Partial::Path { host, peer, .. } => peer.into_iter().chain([host]).collect(),
            Partial::Firewall(osd) => vec![self.host_of(Proc::Osd(osd))],
            Partial::Stall { .. } => Vec::new(),
        };
        for (osd, _) in map.osds.iter().filter(|(_, info)| !info.up && info.public.is_some()) {
            let host = self.host_of(Proc::Osd(*osd));
            if !faulty.contains(&host) || *self.progress.out.get_or_insert(host) != host {
                return Err(format!("{osd} on h{} is down, although it need not be", host.0));
            }
        }
        if let Some((_, osd, _)) = self.checks.moves().iter().find(|(at, _, is_up)| *at > deadline && !is_up)
        {
            return Err(format!("{osd} was marked down late, or again"));
        }
        self.check_health(&map, &faulty)
    }

    /// The PGs that are active on OSDs that are up and have no fault between them.
    fn serving(&self, map: &OsdMap) -> BTreeSet<PgId> {
        let host = |osd: &OsdId| self.host_of(Proc::Osd(*osd));
        let works = |acting: &[OsdId]| {
            let is_sound = |a, b| self.half_broken.damage(host(a), host(b)).is_none();
            acting.iter().all(|a| map.is_up(*a) && acting.iter().all(|b| is_sound(a, b)))
        };
        self.led()
            .filter(|stats| stats.state.active && works(&stats.acting))
            .map(|stats| stats.pgid)
            .collect()
    }

    fn check_health(&self, map: &OsdMap, faulty: &[HostId]) -> Result<(), String> {
        let leader = self.leading_mon().and_then(|n| self.mons.get(&n)?.monitor.as_ref());
        let Some(health) = leader.and_then(cairn_mon::monitor::Monitor::health) else { return Ok(()) };
        if health.checks.contains_key(&HealthCode::NetworkFault) == faulty.is_empty() {
            return Err(format!("health is wrong about the network: {health:?}"));
        }
        // An OSD that has never booted is down for another reason.
        let is_healthy = |host: &&crate::shape::Host| {
            let has_booted = |osd| map.osds.get(osd).is_none_or(|info| info.public.is_some());
            !faulty.contains(&host.id) && host.osds.iter().all(has_booted)
        };
        let healthy: Vec<String> =
            self.shape.hosts.iter().filter(is_healthy).map(|host| format!("h{}", host.id.0)).collect();
        // Simulated disks really are slow now and then.
        for (code, check) in health.checks.iter().filter(|(code, _)| **code != HealthCode::OsdSlowDisk) {
            let texts = check.detail.iter().chain([&check.next_step]);
            let mut words = texts.flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
            if words.any(|word| healthy.iter().any(|host| host == word)) {
                return Err(format!("{code} names a healthy host: {check:?}"));
            }
        }
        Ok(())
    }
}
