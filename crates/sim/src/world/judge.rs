//! Checks the cluster periodically and at the end of the run.

use super::{Ev, Kind, LOOK_EVERY_MS, World};
use crate::plan::Proc;
use crate::timeline::Instant;
use cairn_osd::core::{CloneSearch, Osd, Query, QueryAnswer};
use cairn_osd::persist::{Answering, Step};
use cairn_pg::{ListRange, PgStats, Position, Progress};
use cairn_store::device::Wait;
use cairn_store::{Event, ReadData, ReadError};
use cairn_types::{Epoch, OsdId, PgId, SnapId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time from the last fault until everything has settled. The monitors may keep an OSD down for up to
/// eight minutes if it was marked down often. Everything else takes seconds.
const SETTLE_MS: u64 = 600_000;
/// Bytes of an object that are read in one step of the comparison.
const STEP_BYTES: usize = 1 << 20;
/// Number of looks between two checks of the clients' answers.
const CHECK_EVERY_LOOKS: u64 = 8;

impl World {
    pub(super) fn look(&mut self) {
        self.line.after_us(LOOK_EVERY_MS * 1_000, Ev::Look);
        let now = self.now();
        let busy_until = Instant(self.shape.busy_ms * 1_000);
        if (now.0 / (LOOK_EVERY_MS * 1_000)).is_multiple_of(CHECK_EVERY_LOOKS)
            && let Err(why) = self.checks.check()
        {
            return self.fail(Kind::Safety, why);
        }
        if let Err(why) = self.check_shards() {
            return self.fail(Kind::Safety, why);
        }
        if let Err(why) = self.check_progress() {
            return self.fail(Kind::Liveness, format!("during a partial fault, {why}"));
        }
        if now >= busy_until && !self.calm {
            return self.end_faults();
        }
        self.write_conf();
        if !self.calm {
            return;
        }
        self.guest_leaves();
        if now.since(busy_until) > Duration::from_millis(SETTLE_MS / 2) {
            self.follow_advice();
        }
        let waits_for = self.unsettled().or_else(|| self.entries_left()).or_else(|| self.guest_unsettled());
        match waits_for.or_else(|| self.shards_unsettled()).or_else(|| self.lose_disks_and_verify()) {
            None => self.last_judgement(),
            // The rotted disk may have had the only copy of an object.
            Some(_) if now.since(busy_until) > Duration::from_millis(SETTLE_MS) && self.has_lost_to_rot() => {
                self.log.say(now, None, || "an object has rotted where it was the last".to_owned());
                self.settled_at = Some(now);
            }
            Some(why) if now.since(busy_until) > Duration::from_millis(SETTLE_MS) => {
                self.fail(Kind::Liveness, format!("{} s after the last fault {why}", SETTLE_MS / 1_000));
            }
            Some(_) => {}
        }
    }

    /// The reason why the cluster has not settled, if it has not.
    fn unsettled(&self) -> Option<String> {
        if !self.is_idle() {
            return Some("the operator has no answer".to_owned());
        }
        if let Some((n, client)) = self.clients.iter().find(|(_, client)| client.in_flight() > 0) {
            let groups = self.group_states();
            let asked = client.unanswered();
            return Some(format!("client.{n} waits for {asked}; {groups}"));
        }
        if let Some(why) = self.mons_unsettled().or_else(|| self.upgrade_unsettled()) {
            return Some(why);
        }
        if let Some(why) = self.images_unsettled() {
            return Some(why);
        }
        let epoch = self.checks.newest_epoch();
        if let Some(osd) = self.osds.keys().find(|osd| !self.is_up(**osd, epoch)) {
            return Some(format!("{osd} is not up"));
        }
        let clean = self.led().filter(|stats| stats.epoch == epoch && stats.state.clean).count();
        let pools = self.checks.newest_map().into_iter().flat_map(|map| map.pools.values());
        if clean != pools.map(|pool| pool.pg_num as usize).sum::<usize>() {
            return Some(format!("{clean} groups are clean; {}", self.group_states()));
        }
        if let Some(why) = self.growth_unsettled().or_else(|| self.write_in_flight()) {
            return Some(why);
        }
        self.untrimmed().map(|(pgid, osd)| format!("{pgid} on {osd} may have objects of removed snapshots"))
    }

    /// Names a replica whose store still lacks a write. No client waits for it if its sender was killed, or is an OSD.
    /// A replica that stays behind is left to the last judgement.
    fn write_in_flight(&self) -> Option<String> {
        if self.now().since(Instant(self.shape.busy_ms * 1_000)) > Duration::from_millis(SETTLE_MS / 10) {
            return None;
        }
        let head = |osd: &OsdId, pgid| {
            let core = self.osds.get(osd)?.core.as_ref()?;
            core.groups().find(|group| group.pgid() == pgid).map(|group| group.info().last_update)
        };
        self.led().find_map(|PgStats { pgid, acting, .. }| {
            let newest = head(acting.first()?, pgid);
            let is_writing = |osd| self.osds.get(osd).is_some_and(|node| node.disk.is_writing(pgid));
            let behind = acting.iter().find(|osd| head(osd, pgid) < newest || is_writing(*osd))?;
            Some(format!("a write of {pgid} has not reached {behind}"))
        })
    }

    /// Names an entry that a clone index still has for a removed snapshot.
    fn entries_left(&mut self) -> Option<String> {
        let map = self.cores().find_map(|(_, core)| core.map().cloned())?;
        for PgStats { pgid, acting, .. } in self.led().collect::<Vec<_>>() {
            let removed = &map.pools.get(&pgid.pool)?.removed_snaps;
            for osd in acting.into_iter().filter(|_| !removed.is_empty()) {
                let search = CloneSearch::Index { only: None, after: Default::default() };
                let query = Query::Clones { search, removed: removed.clone() };
                if let Ok(QueryAnswer::Clones(Some(page))) = self.answer_now(osd, pgid, query)
                    && let Some(found) = page.clones.first()
                {
                    return Some(format!("the clone index of {pgid} on {osd} has {found:?}"));
                }
            }
        }
        None
    }

    /// A group in which the objects of removed snapshots are not deleted yet, and its primary.
    fn untrimmed(&self) -> Option<(PgId, OsdId)> {
        self.cores().find_map(|(osd, core)| {
            let pools = &core.map()?.pools;
            let mut led = core.groups().filter(|group| group.stats().is_some());
            let group = led.find(|group| {
                let removed_at = pools.get(&group.pgid().pool).map_or(Epoch(0), |pool| pool.snap_removed_at);
                group.info().history.snaps_trimmed < removed_at
            })?;
            Some((group.pgid(), osd))
        })
    }

    fn has_lost_to_rot(&self) -> bool {
        self.osds.values().any(|node| node.hurt) && self.led().any(|stats| stats.unfound > 0)
    }

    pub(super) fn cores(&self) -> impl Iterator<Item = (OsdId, &Osd)> {
        self.osds.iter().filter_map(|(osd, node)| Some((*osd, node.core.as_ref()?)))
    }

    fn is_up(&self, osd: OsdId, epoch: Epoch) -> bool {
        let core = self.osds.get(&osd).and_then(|node| node.core.as_ref());
        let map = core.and_then(Osd::map);
        map.is_some_and(|map| map.epoch == epoch && map.is_up(osd))
    }

    /// The statistics that primaries report for their groups.
    pub(super) fn led(&self) -> impl Iterator<Item = PgStats> {
        self.cores().flat_map(|(_, core)| core.groups()).filter_map(|group| group.stats())
    }

    pub(super) fn group_states(&self) -> String {
        let mut text = format!("newest map {}", self.checks.newest_epoch());
        for (osd, core) in self.cores() {
            text += &format!("; {osd} at {}", core.map().map_or(Epoch(0), |map| map.epoch));
            for group in core.groups() {
                text += &format!(" {}={:?}", group.pgid(), group.state());
                if let Some(stats) = group.stats() {
                    text += &format!("[{} up {:?} acting {:?}]", stats.state, stats.up, stats.acting);
                }
            }
        }
        text
    }

    pub(super) fn last_judgement(&mut self) {
        if let Err(why) = self.checks.check() {
            return self.fail(Kind::Safety, why);
        }
        let acting: BTreeMap<PgId, Vec<OsdId>> = self.led().map(|stats| (stats.pgid, stats.acting)).collect();
        for (pgid, members) in acting {
            let mut first: Option<(OsdId, BTreeMap<String, String>)> = None;
            for osd in members {
                let copy = match self.copy_of(osd, pgid) {
                    Ok(copy) => copy,
                    // Checksums detect rotted data, which then cannot be read.
                    Err(_) if self.osds.get(&osd).is_some_and(|node| node.hurt) => continue,
                    Err(why) => return self.fail(Kind::Safety, format!("{pgid} on {osd}: {why}")),
                };
                if self.shape.grows
                    && let Err(why) = self.check_share(osd, pgid)
                {
                    return self.fail(Kind::Safety, format!("{pgid} on {osd}: {why}"));
                }
                if let Some(left) = copy.keys().find(|name| is_of_image(name) && !self.verifier.is_scripted) {
                    let why = format!("{left} is left in {pgid} on {osd}, although its image was removed");
                    return self.fail(Kind::Safety, why);
                }
                match &first {
                    None => first = Some((osd, copy)),
                    Some((other, expected)) if *expected != copy => {
                        let differs = difference(expected, &copy);
                        let why = format!("{pgid} is clean and differs between {other} and {osd}: {differs}");
                        return self.fail(Kind::Safety, why);
                    }
                    Some(_) => {}
                }
            }
        }
        for (osd, node) in &self.osds {
            let findings = if node.hurt { Ok(Vec::new()) } else { node.disk.findings() };
            let why = match findings {
                Ok(findings) if findings.is_empty() => continue,
                Ok(findings) => findings.join("; "),
                Err(why) => why,
            };
            return self.fail(Kind::Safety, format!("the store of {osd} is not in order: {why}"));
        }
        let now = self.now();
        self.log.say(now, None, || "all is well".to_owned());
        self.settled_at = Some(now);
    }

    /// A complete copy of a group: the version, data, attributes and omap of each object, as recovery would
    /// send it.
    fn copy_of(&mut self, osd: OsdId, pgid: PgId) -> Result<BTreeMap<String, String>, String> {
        let all = ListRange { begin: Position::Min, end: Position::Max, limit: usize::MAX };
        let QueryAnswer::Listed(objects) = self.answer_now(osd, pgid, Query::List { range: all })? else {
            return Err("the list cannot be read".to_owned());
        };
        let mut copy = BTreeMap::new();
        for (object, version) in objects {
            let mut hash = 0xcbf2_9ce4_8422_2325_u64;
            let mut from = Progress::START;
            let stored = loop {
                let (whole, step_bytes, lost) = (object.clone(), STEP_BYTES, Vec::new());
                let query = Query::Object { object: whole, from, step_bytes, lost };
                let QueryAnswer::Object(Some((stored, piece))) = self.answer_now(osd, pgid, query)? else {
                    return Err(format!("{} cannot be read", object.name));
                };
                let data = piece.data.data.segments().iter().flat_map(|segment| segment.data());
                // Only that profile ends with clones. A piece also says what they share, and recovery may share more.
                let engine = self
                    .osds
                    .get_mut(&osd)
                    .filter(|_| self.shape.verifies)
                    .and_then(|node| node.disk.engine());
                let state = engine
                    .map(|engine| (engine.stat(pgid, &object), engine.extents(pgid, &object, 0, u64::MAX)));
                let meta = state.map_or(piece.data.meta.clone(), |state| format!("{state:?}").into());
                for byte in meta.iter().chain(data) {
                    hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
                }
                match piece.next {
                    Some(next) => from = next,
                    None => break stored,
                }
            };
            let name = match object.snap {
                SnapId::HEAD => object.name.clone(),
                snap => format!("{}@{}", object.name, snap.0),
            };
            copy.insert(name, format!("{version:?} {stored:?} {hash:016x}"));
        }
        Ok(copy)
    }

    /// Queries a store and waits for the answer, outside of virtual time.
    pub(super) fn answer_now(&mut self, osd: OsdId, pgid: PgId, query: Query) -> Result<QueryAnswer, String> {
        let node = self.osds.get_mut(&osd).ok_or("there is no such OSD")?;
        let engine = node.disk.engine().ok_or("the store is not open")?;
        let mut answering = Answering::new(pgid, query);
        loop {
            let mut step = answering.step(engine).map_err(|error| error.to_string())?;
            while let Step::Read(requests, reading) = step {
                let mut got: Vec<Option<Result<ReadData, ReadError>>> = Vec::new();
                for (at, request) in requests.into_iter().enumerate() {
                    engine.read(u64::MAX - at as u64, request).map_err(|error| error.to_string())?;
                    got.push(None);
                }
                let mut events = Vec::new();
                while got.iter().any(Option::is_none) {
                    engine.poll(Wait::Event, &mut events).map_err(|error| error.to_string())?;
                    for event in events.drain(..) {
                        if let Event::Read { token, result } = event
                            && let Some(slot) = got.get_mut((u64::MAX - token) as usize)
                        {
                            *slot = Some(result);
                        }
                    }
                }
                let got = got.into_iter().flatten().collect();
                step = reading.finish(got).map_err(|error| error.to_string())?;
            }
            match step {
                Step::Done(answer) => return Ok(answer),
                Step::Again(next) => answering = next,
                Step::Read(..) => unreachable!("read above"),
            }
        }
    }

    /// All processes of the cluster.
    pub fn processes(&self) -> Vec<Proc> {
        let mons = self.mons.keys().map(|n| Proc::Mon(*n));
        let osds = self.osds.keys().map(|osd| Proc::Osd(*osd));
        mons.chain(osds).chain(self.clients.keys().map(|n| Proc::Client(*n))).collect()
    }
}

/// Whether an object is deleted together with its image. The pool's directory of images remains.
fn is_of_image(name: &str) -> bool {
    ["rbd_id.", "rbd_header.", "rbd_data.", "rbd_object_map.", super::ageing::PREFIX]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

fn difference(a: &BTreeMap<String, String>, b: &BTreeMap<String, String>) -> String {
    let names: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
    let differing = names.into_iter().filter(|name| a.get(*name) != b.get(*name));
    differing
        .take(3)
        .map(|name| format!("{name}: {:?} and {:?}", a.get(name), b.get(name)))
        .collect::<Vec<_>>()
        .join("; ")
}
