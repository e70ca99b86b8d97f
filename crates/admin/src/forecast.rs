//! What a change of placement will do: the data that moves, and how full the OSDs become.

use crate::Refused;
use crate::text::{bytes, counted};
use cairn_balance::forecast::{Outcome, Survey};
use cairn_balance::shards::{codes_in_use, shortages};
use cairn_balance::sizes::SizedPg;
use cairn_balance::space::least_overwritable;
use cairn_balance::{Limits, Model};
use cairn_crush::layout::Layout;
use cairn_mon::service::osd::mixed_classes;
use cairn_mon_api::limits::{MAX_PGS_PER_REQUEST, MAX_UPMAPS};
use cairn_types::{Code, Digest, OsdId, OsdMap, OsdStat, PgId, PgReport, PgState, PoolId, Ratio};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The effects of a change of placement.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Forecast {
    /// Placement groups that get another OSD.
    pub moved_pgs: u64,
    /// Bytes that are copied because of it, with snapshots.
    pub moved_bytes: u64,
    /// Bytes that earlier changes have yet to copy, and that this one does not call off.
    pub pending_bytes: u64,
    /// Estimate of the bytes that the balancer moves afterwards, if it is on. Unknown while OSDs are down.
    pub balancer_bytes: Option<u64>,
    /// The fullest OSD once the data has moved, before the balancer.
    pub fullest_osd: Option<i32>,
    /// How full that OSD is then, from 0 to 1.
    pub fullest_ratio: Option<f64>,
    /// Mixed device classes, and weaker failure domains.
    pub warnings: Vec<String>,
    /// For a change of the code or of the rooms: what it gains, what it costs, and when it begins.
    pub notes: Vec<String>,
}

/// Why data would not fit.
fn too_full(map: &OsdMap, (osd, fill): (OsdId, f64)) -> String {
    let limit = map.ratios.backfillfull.as_f64();
    format!("{osd} would be {:.0} % full, and takes no data above {:.0} %", 100.0 * fill, 100.0 * limit)
}

impl Forecast {
    /// Compares two maps with the same pools. Fails if the change overfills an OSD, or if statistics to tell that are
    /// missing.
    pub fn checked(before: &OsdMap, after: &OsdMap, digest: &Digest) -> anyhow::Result<Forecast> {
        let (old, layout) = (Layout::of(before)?, Layout::of(after)?);
        let survey = Survey::new(before, &old, digest);
        let (otherwise, then) = (survey.unchanged(&old), survey.after(after, &layout));
        let mut receivers = then.copies.iter().filter(|(part, _)| !otherwise.copies.contains_key(part));
        if let Some((_, (osd, _))) =
            receivers.find(|(_, (osd, _))| after.is_up(*osd) && then.fill(*osd).is_none())
        {
            let why = format!("it is unknown whether {osd} has room: wait for the statistics of the mgr");
            return Err(Refused::Later(why).into());
        }
        if let Some(fullest) = survey.overfilled(&then, &otherwise) {
            anyhow::bail!("{}; add OSDs or delete data first", too_full(after, fullest));
        }
        let mut forecast = Forecast::between(&otherwise, &then);
        forecast.warnings = mixed_classes(after, layout.crush());
        forecast.warnings.extend(weaker_domains(after, &old, &layout));
        forecast.warnings.extend(shortages(after, &layout, &[]));
        forecast.balancer_bytes = balancer_bytes(&survey, &layout, &then);
        Ok(forecast)
    }

    /// What follows if some OSDs go out. That is never refused: their disks may be dead.
    pub fn without(map: &OsdMap, digest: &Digest, osds: &[OsdId]) -> anyhow::Result<Forecast> {
        let layout = Layout::of(map)?;
        let survey = Survey::new(map, &layout, digest);
        let (otherwise, (then, _)) = (survey.unchanged(&layout), survey.without(osds)?);
        let stops = |fullest| {
            format!("{}, so some data cannot move; add OSDs or delete data", too_full(map, fullest))
        };
        let mut warnings = shortages(map, &layout, osds);
        warnings.extend(survey.overfilled(&then, &otherwise).map(stops));
        Ok(Forecast { warnings, ..Forecast::between(&otherwise, &then) })
    }

    /// What follows if a pool gets a code, or none. Fails if that overfills an OSD, unless it reverses a change.
    pub fn of_coding(
        map: &OsdMap,
        digest: &Digest,
        pool: PoolId,
        code: Option<Code>,
    ) -> anyhow::Result<Forecast> {
        let layout = Layout::of(map)?;
        let survey = Survey::new(map, &layout, digest);
        let (otherwise, then) = (survey.unchanged(&layout), survey.with_code(&layout, pool, code));
        let mut forecast = Forecast::between(&otherwise, &then);
        if let Some(fullest) = survey.overfilled(&then, &otherwise) {
            let why = too_full(map, fullest);
            if !code.is_some_and(|code| codes_in_use(map, pool).contains(&code)) {
                let (name, how) = (
                    &map.pools[&pool].name,
                    code.map_or("replicas".to_owned(), |code| format!("code {code}")),
                );
                return Err(Refused::Invalid(format!(
                    "pool '{name}' does not fit in {how}: {why}; add disks or delete data first"
                ))
                .into());
            }
            forecast.warnings.push(why);
        }
        let least = least_overwritable(&survey, &then, &layout, pool);
        forecast.warnings.extend(least.map(|(machine, limit)| limited_overwrites(&machine, limit)));
        Ok(forecast)
    }

    fn between(otherwise: &Outcome, then: &Outcome) -> Forecast {
        let (mut forecast, mut moved) = (Forecast::default(), BTreeSet::new());
        for (part, (_, bytes)) in &then.copies {
            if otherwise.copies.contains_key(part) {
                forecast.pending_bytes = forecast.pending_bytes.saturating_add(*bytes);
            } else {
                forecast.moved_bytes = forecast.moved_bytes.saturating_add(*bytes);
                forecast.moved_pgs += u64::from(moved.insert(part.0));
            }
        }
        (forecast.fullest_osd, forecast.fullest_ratio) =
            then.fullest_in().map(|(osd, fill)| (osd.0, fill)).unzip();
        forecast
    }

    /// The forecast for people.
    pub fn sentences(&self) -> Vec<String> {
        let mut all = vec![match self.moved_pgs {
            0 if self.pending_bytes > 0 => "This change moves no data.".to_owned(),
            0 => "No data moves now.".to_owned(),
            pgs => format!("{} will move, in {}.", bytes(self.moved_bytes), counted(pgs, "placement group")),
        }];
        if self.pending_bytes > 0 {
            all.push(format!("Earlier changes have yet to move {}.", bytes(self.pending_bytes)));
        }
        if let Some((osd, ratio)) = self.fullest_osd.zip(self.fullest_ratio) {
            all.push(format!("The fullest OSD is then osd.{osd}, with {:.1} %.", 100.0 * ratio));
        }
        if let Some(later @ 1..) = self.balancer_bytes {
            all.push(format!("The balancer, if it is on, moves about {} later.", bytes(later)));
        }
        all.extend(self.warnings.iter().map(|warning| format!("Warning: {warning}.")));
        all
    }
}

/// A sentence for each pool whose replicas may come closer together than before.
fn weaker_domains(map: &OsdMap, before: &Layout, after: &Layout) -> Vec<String> {
    let domain_type = |layout: &Layout, pool| {
        let rule = layout.rule(pool)?;
        let domains = rule.osds().filter_map(|osd| rule.domain(osd));
        domains.map(|item| layout.crush().bucket(item).map_or(0, |bucket| i32::from(bucket.kind))).min()
    };
    let weaker = map.pools.iter().filter(|(_, pool)| pool.size > 1).filter_map(|(&id, pool)| {
        let old = domain_type(before, id)?;
        let name = before.crush().type_names.get(&old)?;
        (domain_type(after, id)? < old).then(|| shared_domain(&pool.name, name))
    });
    weaker.collect()
}

/// What an operator must know before a machine or some OSDs are off.
pub(crate) fn limited_overwrites(off: &str, limit: u64) -> String {
    format!(
        "while {off} is off, nothing is folded, and writes fail once about {} are overwritten",
        bytes(limit)
    )
}

/// A sentence for each pool that has little room for overwrites while a machine, or else some OSDs, are off.
pub fn overwrites_without(
    map: &OsdMap,
    digest: &Digest,
    name: &str,
    osds: &[OsdId],
) -> anyhow::Result<Vec<String>> {
    if map.shards.is_empty() {
        return Ok(Vec::new());
    }
    let layout = Layout::of(map)?;
    let of_machine = cairn_balance::space::machines(layout.crush()).remove(name).filter(|_| osds.is_empty());
    let of_room =
        map.stretch.as_ref().and_then(|stretch| stretch.room_named(name)).map(|room| room.osds().collect());
    let off =
        of_room.or(of_machine.map(|osds| osds.into_iter().map(OsdId).collect())).unwrap_or(osds.to_vec());
    let survey = Survey::new(map, &layout, digest);
    let now = survey.unchanged(&layout);
    let sentence = |(id, pool): (&_, &cairn_types::Pool)| {
        Some(format!(
            "pool '{}': {}",
            pool.name,
            limited_overwrites(name, survey.overwritable(&now, *id, &off)?)
        ))
    };
    Ok(map.pools.iter().filter_map(sentence).collect())
}

pub(crate) fn shared_domain(pool: &str, domain: &str) -> String {
    format!("replicas of pool '{pool}' may share a {domain}, so the loss of one {domain} can lose data")
}

/// Runs the balancer on the cluster as it will be.
fn balancer_bytes(survey: &Survey<'_>, layout: &Layout, then: &Outcome) -> Option<u64> {
    let map = &then.map;
    let report = |(pg, set): (&SizedPg, &Vec<i32>)| PgReport {
        pg: pg.id,
        epoch: map.epoch,
        state: PgState::ACTIVE | PgState::CLEAN,
        up: set.iter().copied().map(OsdId).collect(),
        acting: set.iter().copied().map(OsdId).collect(),
        last_epoch_clean: map.epoch,
        last_scrub: map.modified,
        // The planner counts its moves in objects.
        objects: pg.space.replicated_bytes,
        stored_bytes: pg.space.replicated_bytes,
        counts: Default::default(),
        blocked_by: Vec::new(),
        coding: None,
        space: Some(pg.space),
    };
    let reports: BTreeMap<PgId, PgReport> =
        survey.pgs.iter().zip(&then.sets).map(report).map(|it| (it.pg, it)).collect();
    let stat = |&(used, total): &(f64, f64)| OsdStat {
        used_bytes: used as u64,
        total_bytes: total as u64,
        ..OsdStat::default()
    };
    let stats = then.osds.iter().map(|(osd, bytes)| (*osd, stat(bytes))).collect();
    let model = Model::new(map, layout, &stats, |pg| reports.get(&pg)).ok()?;
    Some(model.plan(Limits::new(Ratio(0), MAX_PGS_PER_REQUEST, MAX_UPMAPS)).objects_later)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_crush::{binary, text};
    use cairn_types::{CrushBlob, Fsid, OsdInfo, OsdUuid, Timestamp};

    /// Two OSDs, and three groups with one replica each on the given OSD.
    fn map(places: [i32; 3]) -> OsdMap {
        let crush = "device 0 a\ndevice 1 b\ntype 0 osd\ntype 1 root\nroot r { alg straw2 item a weight 1 item b weight 1 }
            rule r { id 0 type replicated step take r step choose firstn 0 type osd step emit }";
        let crush = CrushBlob::new(1, binary::encode(&text::compile(crush).unwrap()).unwrap());
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), crush);
        map.osds
            .extend([0, 1].map(|osd| (OsdId(osd), OsdInfo { up: true, ..OsdInfo::new(OsdUuid([1; 16])) })));
        map.pools.insert(PoolId(1), cairn_types::Pool::new("vms", 1, 3));
        map.upmap
            .extend((0..).zip(places).map(|(seed, osd)| (PgId { pool: PoolId(1), seed }, vec![OsdId(osd)])));
        map
    }

    /// Snapshots take as much again as the groups report.
    fn digest() -> Digest {
        let stat = |used_bytes| OsdStat { total_bytes: 1000, used_bytes, ..OsdStat::default() };
        let osds = [(OsdId(0), stat(940)), (OsdId(1), stat(100))].into();
        Digest { osds, pg_bytes: [(PoolId(1), vec![460, 10, 50])].into(), ..Digest::default() }
    }

    #[test]
    fn an_osd_may_stay_too_full_but_not_become_so() {
        let to = |places| Forecast::checked(&map([0, 0, 1]), &map(places), &digest());
        let relief = to([0, 1, 1]).unwrap();
        assert_eq!((relief.moved_bytes, relief.fullest_osd, relief.fullest_ratio), (20, Some(0), Some(0.92)));
        assert!(to([1, 0, 1]).unwrap_err().to_string().starts_with("osd.1 would be 102 % full"));
    }

    #[test]
    fn calling_a_backfill_off_moves_nothing() {
        let mut moving = map([0, 1, 1]);
        moving.pg_temp.insert(PgId { pool: PoolId(1), seed: 1 }, vec![OsdId(0)]);
        assert_eq!(Forecast::checked(&moving, &map([0, 0, 1]), &digest()).unwrap().moved_pgs, 0);
        let pending = |places| Forecast::checked(&moving, &map(places), &digest()).unwrap().pending_bytes;
        assert_eq!([pending([0, 0, 1]), pending([0, 1, 1])], [0, 20]);
    }

    #[test]
    fn without_statistics_nothing_may_move() {
        let to = |places| Forecast::checked(&map([0, 0, 1]), &map(places), &Digest::default());
        assert_eq!(to([0, 0, 1]).unwrap().sentences(), ["No data moves now."]);
        assert!(matches!(to([0, 1, 1]).unwrap_err().downcast_ref(), Some(Refused::Later(_))));
    }

    #[test]
    fn shards_move_with_their_holder_and_not_with_a_replica() {
        let crush = "device 0 a\ndevice 1 b\ndevice 2 c\ndevice 3 d\ntype 0 osd\ntype 1 root
            root r { alg straw2 item a weight 1 item b weight 1 item c weight 1 item d weight 1 }
            rule r { id 0 type replicated step take r step choose firstn 0 type osd step emit }";
        let coded = |places, out: &[i32]| {
            let (mut map, code) = (map(places), Code::new(1, 2, 1, 1));
            map.crush = CrushBlob::new(1, binary::encode(&text::compile(crush).unwrap()).unwrap());
            map.osds.extend([2, 3].map(|osd| (OsdId(osd), map.osds[&OsdId(0)])));
            out.iter()
                .for_each(|osd| map.osds.get_mut(&OsdId(*osd)).unwrap().weight = cairn_types::Weight::ZERO);
            map.pools.get_mut(&PoolId(1)).unwrap().coding.code = Some(code);
            let set = cairn_types::ShardSet::new(code, map.epoch, (0..3).map(OsdId));
            map.shards.extend((0..3).map(|seed| (PgId { pool: PoolId(1), seed }, vec![set.clone()])));
            map
        };
        let stat = |used_bytes| OsdStat { total_bytes: 1000, used_bytes, ..OsdStat::default() };
        let osds = (0..).map(OsdId).zip([430, 400, 400, 0].map(stat)).collect();
        let mut digest = Digest { osds, pg_bytes: [(PoolId(1), vec![10; 3])].into(), ..Digest::default() };
        digest.coding.entry(PoolId(1)).or_default().coded_bytes = 800;
        let to = |places, out| Forecast::checked(&coded([0; 3], &[]), &coded(places, out), &digest).unwrap();
        assert_eq!(to([0, 0, 3], &[]).moved_bytes, 10);
        assert_eq!(to([0; 3], &[2]).moved_bytes, 400);
        assert!(to([0; 3], &[2, 3]).warnings[0].contains("too few OSDs left for code 2+1"));
    }
}
