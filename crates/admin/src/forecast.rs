//! What a change of placement will do: the data that moves, and how full the OSDs become.

use crate::Refused;
use crate::text::{bytes, counted};
use cairn_balance::shards::{forced_moves, shortages};
use cairn_balance::sizes::{SizedPg, of_pgs};
use cairn_balance::{Limits, Model};
use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_mon::service::osd::mixed_classes;
use cairn_mon_api::limits::{MAX_PGS_PER_REQUEST, MAX_UPMAPS};
use cairn_types::{Digest, OsdId, OsdMap, OsdStat, PgId, PgReport, PgState, Ratio};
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
}

struct Group {
    pg: PgId,
    /// The OSDs that have it now.
    holders: Vec<OsdId>,
    /// Where it belongs before the change. Data may still be on its way there.
    old: Vec<OsdId>,
    new: Vec<OsdId>,
    /// Size of one replica.
    bytes: u64,
    /// Size of its data shards together.
    coded_bytes: u64,
}

impl Group {
    fn receivers(&self) -> impl Iterator<Item = OsdId> {
        self.new.iter().copied().filter(|osd| !self.old.contains(osd) && !self.holders.contains(osd))
    }
}

impl Forecast {
    /// Compares two maps with the same pools. Fails if the change overfills an OSD, or if statistics to tell that are
    /// missing.
    pub fn checked(before: &OsdMap, after: &OsdMap, digest: &Digest) -> anyhow::Result<Forecast> {
        let (old, layout) = (Layout::of(before)?, Layout::of(after)?);
        let pgs = of_pgs(before, &old, digest);
        let shards = shard_moves([(before, &old), (after, &layout)], &pgs);
        let (replicas, mut groups, mut moved) = (pgs.len(), groups(pgs, &layout), BTreeSet::new());
        groups.extend(shards);
        let (otherwise, then) =
            (usage(&groups, digest, |group| &group.old), usage(&groups, digest, |group| &group.new));
        let mut forecast = Forecast { warnings: mixed_classes(after, layout.crush()), ..Forecast::default() };
        forecast.warnings.extend(weaker_domains(after, &old, &layout));
        forecast.warnings.extend(shortages(after, &layout, &[]));
        for group in &groups {
            let pending =
                group.new.iter().filter(|osd| group.old.contains(osd) && !group.holders.contains(osd));
            forecast.pending_bytes =
                pending.fold(forecast.pending_bytes, |sum, _| sum.saturating_add(group.bytes));
            forecast.moved_pgs += u64::from(group.receivers().next().is_some() && moved.insert(group.pg));
            for osd in group.receivers() {
                forecast.moved_bytes = forecast.moved_bytes.saturating_add(group.bytes);
                if after.is_up(osd) && !then.contains_key(&osd) {
                    let why =
                        format!("it is unknown whether {osd} has room: wait for the statistics of the mgr");
                    return Err(Refused::Later(why).into());
                }
            }
        }
        // A change that relieves a full cluster must pass.
        let grows = then.iter().filter(|(osd, stat)| {
            stat.used_bytes > otherwise[*osd].used_bytes.max(digest.osds[*osd].used_bytes)
        });
        let limit = after.ratios.backfillfull.as_f64();
        if let Some((osd, ratio)) = fullest(grows).filter(|(_, ratio)| *ratio >= limit) {
            anyhow::bail!(
                "{osd} would be {:.0} % full, and takes no data above {:.0} %; add OSDs or delete data first",
                100.0 * ratio,
                100.0 * limit
            );
        }
        let is_in = |osd| after.osds.get(osd).is_some_and(|info| info.is_in());
        let fullest = fullest(then.iter().filter(|(osd, _)| is_in(*osd)));
        (forecast.fullest_osd, forecast.fullest_ratio) = fullest.map(|(osd, ratio)| (osd.0, ratio)).unzip();
        forecast.balancer_bytes = balancer_bytes(after, &layout, &groups[..replicas], &then);
        Ok(forecast)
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

pub(crate) fn shared_domain(pool: &str, domain: &str) -> String {
    format!("replicas of pool '{pool}' may share a {domain}, so the loss of one {domain} can lose data")
}

/// A group for each position of shards that has to move after the change.
fn shard_moves(maps: [(&OsdMap, &Layout); 2], pgs: &[SizedPg]) -> Vec<Group> {
    let [earlier, all] = maps.map(|(map, layout)| {
        Vec::from_iter(map.pools.keys().flat_map(|pool| forced_moves(map, layout, *pool)))
    });
    let earlier = BTreeSet::from_iter(earlier.iter().map(|step| (step.pg, step.from)));
    let sizes = BTreeMap::from_iter(pgs.iter().map(|pg| (pg.id, pg.coded_bytes)));
    let groups = all.iter().filter_map(|step| {
        Some(Group {
            pg: step.pg,
            holders: Vec::from_iter(step.from),
            old: if earlier.contains(&(step.pg, step.from)) {
                vec![step.to]
            } else {
                Vec::from_iter(step.from)
            },
            new: vec![step.to],
            bytes: (sizes.get(&step.pg)? * step.share) as u64,
            coded_bytes: 0,
        })
    });
    groups.collect()
}

fn groups(pgs: Vec<SizedPg>, after: &Layout) -> Vec<Group> {
    let mut scratch = Scratch::new();
    let ids = |osds: Vec<i32>| osds.into_iter().map(OsdId).collect();
    let group = |SizedPg { id, set, holders, bytes, coded_bytes }| Group {
        pg: id,
        holders,
        old: ids(set),
        new: ids(after.set(id, &mut scratch)),
        bytes: bytes as u64,
        coded_bytes: coded_bytes as u64,
    };
    pgs.into_iter().map(group).collect()
}

/// The statistics of the OSDs once each group has reached `place`.
fn usage(groups: &[Group], digest: &Digest, place: fn(&Group) -> &[OsdId]) -> BTreeMap<OsdId, OsdStat> {
    let mut stats = digest.osds.clone();
    stats.retain(|_, stat| stat.total_bytes > 0);
    for group in groups {
        for &osd in place(group) {
            stats.entry(osd).and_modify(|stat| stat.used_bytes = stat.used_bytes.saturating_add(group.bytes));
        }
        for &osd in &group.holders {
            stats.entry(osd).and_modify(|stat| stat.used_bytes = stat.used_bytes.saturating_sub(group.bytes));
        }
    }
    stats
}

fn fullest<'a>(stats: impl Iterator<Item = (&'a OsdId, &'a OsdStat)>) -> Option<(OsdId, f64)> {
    stats
        .map(|(osd, stat)| (*osd, stat.used_bytes as f64 / stat.total_bytes as f64))
        .max_by(|a, b| a.1.total_cmp(&b.1))
}

/// Runs the balancer on the cluster as it will be.
fn balancer_bytes(
    map: &OsdMap,
    layout: &Layout,
    groups: &[Group],
    stats: &BTreeMap<OsdId, OsdStat>,
) -> Option<u64> {
    let coding = |group: &Group| {
        let mut stat = cairn_types::CodingStat::default();
        (stat.replicated_bytes, stat.coded_bytes) = (group.bytes, group.coded_bytes);
        Some(stat)
    };
    let report = |group: &Group| PgReport {
        coding: coding(group),
        pg: group.pg,
        epoch: map.epoch,
        state: PgState::ACTIVE | PgState::CLEAN,
        up: group.new.clone(),
        acting: group.new.clone(),
        last_epoch_clean: map.epoch,
        last_scrub: map.modified,
        // The planner counts its moves in objects.
        objects: group.bytes,
        stored_bytes: group.bytes,
        counts: Default::default(),
        blocked_by: Vec::new(),
    };
    let reports: BTreeMap<PgId, PgReport> = groups.iter().map(|group| (group.pg, report(group))).collect();
    let model = Model::new(map, layout, stats, |pg| reports.get(&pg)).ok()?;
    Some(model.plan(Limits::new(Ratio(0), MAX_PGS_PER_REQUEST, MAX_UPMAPS)).objects_later)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_crush::{binary, text};
    use cairn_types::{CrushBlob, Fsid, OsdInfo, OsdUuid, PoolId, Timestamp};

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
            let (mut map, code) = (map(places), cairn_types::Code::new(1, 2, 1, 1));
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
