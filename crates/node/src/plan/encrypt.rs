//! Creates the OSDs that are not encrypted anew, one after the other, each on its own disk.

use super::{Plan, Seen, Step};
use cairn_mon_api::keys::KeyCommand;
use cairn_mon_api::{OsdCommand, Request, Work};
use cairn_types::{HostName, OsdId, OsdInfo};

/// Converts all OSDs. The monitors know the one that it is at, so another job can go on.
#[derive(Clone, Debug)]
pub struct EncryptOsds {
    /// Whether an OSD's data is rebuilt from the other replicas, instead of being moved away first.
    allows_degraded: bool,
    current: Option<OsdId>,
    /// Whether this job has stopped that OSD. One that is down for another reason is not given up.
    has_stopped: bool,
}

impl EncryptOsds {
    /// The job of `cairn encryption convert`.
    pub fn new(allows_degraded: bool) -> Self {
        EncryptOsds { allows_degraded, current: None, has_stopped: false }
    }

    /// The command that does this job.
    pub fn command(allows_degraded: bool) -> String {
        format!("cairn encryption convert{}", if allows_degraded { " --allow-degraded" } else { "" })
    }

    /// The reason why an OSD must keep its data, if there is one.
    fn obstacle(&self, seen: &Seen, osd: OsdId) -> Option<String> {
        let name = seen.pool_without_room(&[osd])?;
        let pool = seen.osd_map.pools.values().find(|pool| pool.name == name)?;
        let (size, less) = (pool.size, pool.size - 1);
        if less < pool.min_size.max(1) {
            return Some(format!(
                "pool '{name}' cannot serve without {osd}: add a disk to its machine first"
            ));
        }
        (!self.allows_degraded).then(|| { let shards = if pool.coding.code.is_some() { ", or a shard less," } else { "" };
            format!(
                "the data of {osd} has no other place, so pool '{name}' would have {less} of {size} replicas{shards} while that OSD \
                 is erased and refilled: add a disk to its machine first, or accept that with --allow-degraded"
            )
        })
    }

    /// Gives up a store that is not encrypted.
    fn retire(&mut self, seen: &Seen, osd: OsdId, info: &OsdInfo, node: HostName) -> Step {
        let begin = KeyCommand::Converting(Some(osd)).into();
        if !info.up {
            let destroy = Request::Osd(OsdCommand::Destroy { osd, confirmed: true });
            return if self.has_stopped {
                seen.missing_data(&osd.to_string()).unwrap_or(Step::Change(vec![begin, destroy]))
            } else {
                Step::Wait(format!("waiting until {osd} is up; replace it if its disk is dead"))
            };
        }
        if !info.is_in() && seen.nodes.keys.converting != Some(osd) {
            return Step::Blocked(format!(
                "{osd} is out: mark it in with `cairn osd in {}`, or destroy it",
                osd.0
            ));
        }
        if let Some(why) = self.obstacle(seen, osd) {
            return Step::Blocked(why);
        }
        if !info.is_in() && seen.pgs_on(&[osd]) != Some(0) {
            return Step::Wait(format!("moving the data of {osd} away"));
        }
        if !(seen.is_clean() && seen.is_steady()) {
            let copies = seen.status.pg.degraded + seen.status.pg.misplaced;
            return Step::Wait(format!(
                "waiting for clean PGs before {osd} is erased: {copies} copies are missing"
            ));
        }
        if !self.allows_degraded && info.is_in() {
            return Step::Change(vec![begin, Request::Osd(OsdCommand::Out { osds: vec![osd] })]);
        }
        if let Some(risk) = seen.stop_check.risks.first() {
            return Step::Wait(format!("waiting until {osd} may be stopped: {risk}"));
        }
        self.has_stopped = true;
        Step::Work(node, Work::StopDaemon(osd.into()))
    }
}

impl Plan for EncryptOsds {
    fn stops(&self) -> Vec<OsdId> {
        self.current.into_iter().collect()
    }

    fn undo(&self, seen: &Seen) -> Vec<Request> {
        let keys = &seen.nodes.keys;
        let is_untouched = |osd: &OsdId| {
            keys.state(&seen.osd_map, *osd).is_none()
                && seen.osd_map.osds.get(osd).is_some_and(|info| !info.is_destroyed() && info.up_from.0 > 0)
        };
        let back = keys.converting.filter(is_untouched).and_then(|osd| seen.back_in(&[osd]));
        back.into_iter().flat_map(|back| [back, KeyCommand::Converting(None).into()]).collect()
    }

    fn next(&mut self, seen: &Seen) -> Step {
        let (keys, map) = (&seen.nodes.keys, &seen.osd_map);
        let plain = || keys.states(map).find(|(_, state)| state.is_none()).map(|(osd, _)| osd);
        let next = keys.converting.filter(|osd| map.osds.contains_key(osd)).or_else(plain);
        let Some((osd, info)) = next.and_then(|osd| Some((osd, map.osds.get(&osd)?))) else {
            return Step::Done;
        };
        if self.current != Some(osd) {
            // The check of the stop was for another OSD.
            (self.current, self.has_stopped) = (Some(osd), false);
            return Step::Wait(format!("checking {osd}"));
        }
        let node = match super::replace::machine(seen, osd) {
            Ok(node) => node,
            Err(why) => return Step::Blocked(why),
        };
        if keys.converting == Some(osd) && (info.is_destroyed() || info.up_from.0 == 0) {
            return Step::Work(node, Work::EncryptOsd(osd));
        }
        match keys.state(map, osd) {
            None => self.retire(seen, osd, info, node),
            Some(_) if info.up && seen.is_clean() && seen.is_steady() => {
                Step::Change(vec![KeyCommand::Converting(None).into()])
            }
            Some(_) => Step::Wait(format!(
                "filling {osd}: {} of {} copies are missing",
                seen.status.pg.degraded + seen.status.pg.misplaced,
                seen.status.pg.copies
            )),
        }
    }
}
