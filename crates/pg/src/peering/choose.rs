//! Choice of the authoritative log and the acting set. It depends only on the copies' infos and the map.

use crate::Canary;
use crate::info::PgInfo;
use crate::interval::PgMap;
use crate::version::Version;
use cairn_types::{Epoch, OsdId};
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Decision of peering.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Choice {
    /// Holder of the authoritative log.
    pub auth: OsdId,
    /// Wanted acting set, primary first.
    pub acting: Vec<OsdId>,
    /// Members of the up set that do not recover by log.
    pub backfill: Vec<OsdId>,
    /// Newest activation in which any copy took part.
    pub max_started: Epoch,
    /// Whether every log ends before what is known to be committed, so that acknowledged changes may be lost.
    pub falls_short: bool,
}

/// Version at which the authoritative log ends. `heads` are the ends of the logs of the newest activation,
/// and all changes up to `committed_to` are known to be committed in it. The result is the end of the second
/// newest log.
///
/// All these logs have every acknowledged change, unless a disk has lost data that it had reported durable;
/// so any of them would do. The second newest log protects against the loss of one store: changes beyond it
/// are in one store only, while changes within it are in two. With only two logs it is the older one, which
/// does not protect against a disk that lost data. Therefore logs that do not reach `committed_to` are
/// ignored. If none reaches it, the newest log is the best one.
fn authority(mut heads: Vec<Version>, committed_to: Version) -> Option<Version> {
    heads.sort_unstable_by_key(|head| Reverse(*head));
    let reaching = heads.iter().filter(|head| **head >= committed_to).count();
    heads.get(if reaching > 1 { 1 } else { 0 }).copied()
}

/// Chooses log and acting set; `None` if no complete copy took part in the newest activation.
pub(crate) fn choose(infos: &BTreeMap<OsdId, &PgInfo>, map: &PgMap) -> Option<Choice> {
    let whole = |info: &&PgInfo| !info.is_incomplete();
    let started = infos.values().map(|info| info.history.last_epoch_started).max()?;
    let max_started = infos
        .values()
        .filter(|i| whole(i))
        .map(|i| i.last_epoch_started)
        .max()
        .unwrap_or_default()
        .max(started);

    // Copies with an unfinished backfill count here, too: they have no usable log, but they know what was
    // committed.
    let newest = infos.iter().filter(|(_, info)| info.last_epoch_started >= max_started);
    let committed_to = newest.clone().map(|(_, info)| info.committed_to).max()?;
    let committed_to = if Canary::IgnoreCommittedTo.is_on() { Version::ZERO } else { committed_to };
    let candidates = newest.filter(|(_, info)| whole(info));
    let heads: Vec<Version> = candidates.clone().map(|(_, info)| info.last_update).collect();
    let oldest = heads.iter().min().copied();
    let head = if Canary::TakeOldestLog.is_on() { oldest? } else { authority(heads, committed_to)? };
    let (&auth, _) = candidates.filter(|(_, info)| info.last_update == head).min_by_key(|(osd, info)| {
        let here = Reverse((map.primary == Some(**osd), map.up_primary == Some(**osd)));
        (info.log_tail, here, **osd)
    })?;

    // A write waits until every member has its object, but not for a backfill. So a new copy joins by log only if
    // the group could not serve without it, or would store new writes only once.
    let is_filled = |info: &PgInfo| whole(&info) && (head == Version::ZERO || !info.is_new());
    let (mut acting, mut backfill) = members(infos, map, auth, is_filled)?;
    if acting.len() < map.min_size.max(2) {
        (acting, backfill) = members(infos, map, auth, |info| whole(&info))?;
    }
    Some(Choice { auth, acting, backfill, max_started, falls_short: head < committed_to })
}

/// Chooses for a group that was given up. A target of a backfill may know of an activation that no complete copy has seen.
pub(crate) fn choose_from_rest(infos: &BTreeMap<OsdId, &PgInfo>, map: &PgMap) -> Option<Choice> {
    let mut rest: BTreeMap<OsdId, PgInfo> = infos.iter().map(|(osd, info)| (*osd, (*info).clone())).collect();
    rest.values_mut().for_each(|info| info.history.last_epoch_started = Epoch(0));
    let choice = choose(&rest.iter().map(|(osd, info)| (*osd, info)).collect(), map)?;
    Some(Choice { falls_short: false, ..choice })
}

/// Acting set, primary first, and the targets of a backfill. A copy is a member only if it `may_join`, and if
/// its log overlaps that of `auth` or of the primary.
fn members(
    infos: &BTreeMap<OsdId, &PgInfo>,
    map: &PgMap,
    auth: OsdId,
    may_join: impl Fn(&PgInfo) -> bool,
) -> Option<(Vec<OsdId>, Vec<OsdId>)> {
    let auth_info = infos.get(&auth)?;
    // Choice of the primary, in this order: CRUSH's choice, if it can recover by log; the current primary,
    // since a change would cost another interval; the holder of the log.
    let joins = |osd: &OsdId, tail: Version| {
        infos.get(osd).is_some_and(|info| may_join(info) && info.last_update >= tail)
    };
    let candidates = [map.up_primary, map.primary];
    let primary = candidates.into_iter().flatten().find(|osd| joins(osd, auth_info.log_tail)).unwrap_or(auth);
    let tail = infos.get(&primary)?.log_tail.min(auth_info.log_tail);

    let mut acting = vec![primary];
    let mut backfill = Vec::new();
    for osd in map.up.iter().filter(|osd| **osd != primary) {
        if joins(osd, tail) {
            acting.push(*osd);
        } else {
            backfill.push(*osd);
        }
    }
    // Other copies with the history serve until the up set has it: first the current acting set, then strays.
    for osd in map.acting.iter().chain(infos.keys()) {
        if acting.len() >= map.size {
            break;
        }
        if !acting.contains(osd) && !backfill.contains(osd) && joins(osd, tail) {
            acting.push(*osd);
        }
    }
    Some((acting, backfill))
}

/// Acting set that is wanted once every member of the up set and the acting set is complete: the up set,
/// supplemented by members of the acting set if it has fewer than `size` OSDs.
///
/// [`choose`] must have the same result in this case. Otherwise a group whose up set is too small would
/// switch between the two acting sets forever.
fn settled(map: &PgMap) -> SmallVec<OsdId, 8> {
    let mut acting: SmallVec<OsdId, 8> = map.up_primary.into_iter().collect();
    for osd in &map.up {
        if !acting.contains(osd) {
            acting.push(*osd);
        }
    }
    for osd in map.primary.iter().chain(&map.acting) {
        if acting.len() >= map.size {
            break;
        }
        if !acting.contains(osd) {
            acting.push(*osd);
        }
    }
    acting
}

/// PG temp that is wanted once all members are complete, if it differs from the current one. Empty if the
/// acting set should be the up set.
pub(crate) fn unsettled(map: &PgMap) -> Option<Vec<OsdId>> {
    if map.acting == map.up && map.primary == map.up_primary {
        return None;
    }
    let wanted = settled(map);
    let primary = wanted.first().copied();
    if same_members(&wanted, primary, &map.up, map.up_primary) {
        (map.acting != map.up).then(Vec::new)
    } else {
        (!same_members(&wanted, primary, &map.acting, map.primary)).then(|| wanted.to_vec())
    }
}

/// Returns whether two acting sets are equal, ignoring the order of the replicas.
pub(crate) fn same_members(
    a: &[OsdId],
    a_primary: Option<OsdId>,
    b: &[OsdId],
    b_primary: Option<OsdId>,
) -> bool {
    a_primary == b_primary && a.len() == b.len() && a.iter().all(|osd| b.contains(osd))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Position;
    use cairn_types::ObjectKey;
    use cairn_types::{ObjectId, PgId, PoolId, SnapId};
    use std::sync::Arc;

    fn info(started: u32, last: u64, tail: u64) -> PgInfo {
        let mut info = PgInfo::new(PgId { pool: PoolId(1), seed: 0 }, Epoch(1), Epoch(0));
        info.last_epoch_started = Epoch(started);
        info.last_update = Version { epoch: Epoch(started), version: last };
        info.log_tail = Version { epoch: Epoch(u32::from(tail > 0)), version: tail };
        info
    }

    fn map(up: &[i32], acting: &[i32]) -> PgMap {
        let ids = |list: &[i32]| list.iter().copied().map(OsdId).collect();
        PgMap {
            since: Epoch(9),
            split_bits: 0,
            epoch: Epoch(9),
            up: ids(up),
            up_primary: up.first().copied().map(OsdId),
            acting: ids(acting),
            primary: acting.first().copied().map(OsdId),
            size: 3,
            min_size: 2,
            osds: Arc::default(),
        }
    }

    fn decide(infos: &[(i32, PgInfo)], map: &PgMap) -> Option<Choice> {
        choose(&infos.iter().map(|(osd, info)| (OsdId(*osd), info)).collect(), map)
    }

    #[test]
    fn the_newest_activation_wins_over_the_newest_change() {
        let choice = decide(&[(0, info(5, 20, 0)), (1, info(7, 12, 0))], &map(&[0, 1], &[0, 1])).unwrap();
        assert_eq!((choice.auth, choice.max_started), (OsdId(1), Epoch(7)));
        assert_eq!(choice.acting, [OsdId(0), OsdId(1)]);
    }

    #[test]
    fn of_three_logs_the_newest_but_one_wins_of_two_the_older_then_the_longer_tail() {
        let map = map(&[0, 1, 2], &[0, 1, 2]);
        let decide = |infos: &[(i32, PgInfo)]| decide(infos, &map).unwrap().auth;
        // Changes that only one store has are dropped. Changes in two stores are kept, whichever store lacks
        // them.
        assert_eq!(decide(&[(0, info(5, 21, 0)), (1, info(5, 20, 4)), (2, info(5, 20, 2))]), OsdId(2));
        assert_eq!(decide(&[(0, info(5, 21, 4)), (1, info(5, 21, 2)), (2, info(5, 3, 0))]), OsdId(1));
        assert_eq!(decide(&[(0, info(5, 21, 0)), (1, info(5, 20, 0)), (2, info(5, 19, 0))]), OsdId(1));
        assert_eq!(decide(&[(0, info(5, 21, 0)), (1, info(5, 20, 0))]), OsdId(1));
        assert_eq!(decide(&[(0, info(5, 21, 0)), (1, info(4, 20, 0))]), OsdId(0));
    }

    #[test]
    fn a_log_that_ends_before_what_was_committed_is_not_taken() {
        let map = map(&[0, 1, 2], &[0, 1, 2]);
        let committed = |info: PgInfo, epoch, version| PgInfo {
            committed_to: Version { epoch: Epoch(epoch), version },
            ..info
        };
        let choice = |infos: &[(i32, PgInfo)]| {
            let choice = decide(infos, &map).unwrap();
            (choice.auth, choice.falls_short)
        };
        // One of two stores has lost data, or two of three.
        assert_eq!(choice(&[(0, info(5, 12, 0)), (1, committed(info(5, 20, 0), 5, 19))]), (OsdId(1), false));
        assert_eq!(choice(&[(0, info(5, 19, 0)), (1, committed(info(5, 20, 0), 5, 19))]), (OsdId(0), false));
        let two_lie = [(0, info(5, 12, 0)), (1, info(5, 11, 0)), (2, committed(info(5, 20, 0), 5, 19))];
        assert_eq!(choice(&two_lie), (OsdId(2), false));
        // Changes committed in an older activation are in every log of a newer one, or were given up with it.
        assert_eq!(choice(&[(0, committed(info(4, 20, 0), 4, 19)), (1, info(5, 12, 0))]), (OsdId(1), false));
        // A copy with an unfinished backfill knows what was committed, but has no usable log.
        let mut half = committed(info(5, 20, 0), 5, 19);
        half.last_backfill = Position::Min;
        assert_eq!(choice(&[(0, info(5, 11, 0)), (1, info(5, 12, 0)), (2, half)]), (OsdId(1), true));
    }

    #[test]
    fn an_empty_primary_of_the_up_set_is_backfilled_while_others_serve() {
        let infos = [(3, info(0, 0, 0)), (1, info(5, 20, 9)), (2, info(5, 20, 9))];
        let choice = decide(&infos, &map(&[3, 1, 2], &[3, 1, 2])).unwrap();
        assert_eq!((choice.acting, choice.backfill), (vec![OsdId(1), OsdId(2)], vec![OsdId(3)]));
    }

    #[test]
    fn a_new_copy_is_backfilled_although_the_log_is_complete() {
        let chosen = |infos: &[(i32, PgInfo)], up: &[i32]| {
            let choice = decide(infos, &map(up, up)).unwrap();
            [choice.acting, choice.backfill].map(|osds| osds.iter().map(|osd| osd.0).collect::<Vec<_>>())
        };
        let (new, old) = (info(0, 0, 0), info(5, 20, 0));
        let replaced = [(3, new.clone()), (1, old.clone()), (2, old.clone())];
        assert_eq!(chosen(&replaced, &[3, 1, 2]), [vec![1, 2], vec![3]]);
        // The copy that it replaces serves meanwhile.
        let added = [(0, old.clone()), (1, old.clone()), (2, old.clone()), (3, new.clone())];
        assert_eq!(chosen(&added, &[1, 2, 3]), [vec![1, 2, 0], vec![3]]);
        // The group needs two members.
        assert_eq!(chosen(&[(1, old), (3, new.clone())], &[1, 3]), [vec![1, 3], vec![]]);
        let of_two = PgMap { size: 2, min_size: 1, ..map(&[1, 3], &[1, 3]) };
        assert_eq!(decide(&[(1, info(5, 20, 0)), (3, new.clone())], &of_two).unwrap().backfill, []);
        // There is nothing to copy.
        let unwritten = PgInfo { last_epoch_started: Epoch(5), ..new.clone() };
        let infos = [(1, unwritten.clone()), (2, unwritten), (3, new)];
        assert_eq!(chosen(&infos, &[1, 2, 3]), [vec![1, 2, 3], vec![]]);
    }

    #[test]
    fn what_is_settled_is_what_peering_chooses_when_all_are_whole() {
        for (up, acting) in [
            (&[1, 2, 0][..], &[1, 2, 0][..]),
            (&[1, 2], &[1, 2, 0]),
            (&[3, 1], &[1, 2, 0]),
            (&[], &[1, 2]),
            (&[4, 5, 6], &[1, 2, 3]),
        ] {
            let map = map(up, acting);
            let infos: Vec<(i32, PgInfo)> = (0..7).map(|osd| (osd, info(5, 20, 9))).collect();
            let wanted = settled(&map);
            assert_eq!(
                decide(&infos, &map).unwrap().acting[..wanted.len()],
                wanted[..],
                "up {up:?} acting {acting:?}"
            );
            assert_eq!(unsettled(&map).is_none(), wanted[..] == map.acting[..]);
        }
    }

    #[test]
    fn an_unfinished_backfill_is_never_authoritative() {
        let mut half = info(7, 20, 0);
        let object = ObjectId {
            pool: PoolId(1),
            hash: 1,
            namespace: String::new(),
            key: String::new(),
            name: "o".into(),
            snap: SnapId::HEAD,
        };
        half.last_backfill = Position::At(ObjectKey::new(object));
        half.history.last_epoch_started = Epoch(7);
        assert_eq!(decide(&[(0, half)], &map(&[0], &[0])), None);
    }
}
