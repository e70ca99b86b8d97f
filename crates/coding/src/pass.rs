//! The work of a primary on its PG, a page of objects at a time.
//!
//! Only one of these procedures runs in a PG at once, and only while that is [settled](cairn_pg::Settled). So no
//! other fold can commit, and a generation that no committed version names will never be named. The
//! exception are bulk writes, which [`Call::Limit`] spares.

use crate::blocks::BLOCK;
use crate::fold::Chain;
use crate::garbage::collect;
use crate::policy::live_blocks;
use crate::repair::{self, Gap};
use crate::shelf::{Answer, SHARDS_MAX, Verb, shard_name};
use crate::task::{Call, Context, Error, Reply, Result, Stored};
use crate::unfold::{Losses, reserve, unfold};
use crate::{Canary, Count, Generation, Policy};
use cairn_types::{CodingStat, ObjectKey, OsdId, ShardSet, SnapId};
use std::collections::{BTreeMap, BTreeSet};

/// The result of a page.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Where the next page begins; `None` at the end of the PG.
    pub next: Option<ObjectKey>,
    /// The objects as they were found.
    pub before: Count,
    /// The objects afterwards.
    pub count: Count,
    /// Only its list of images with lost data is filled.
    pub stat: CodingStat,
    /// Bytes that have left the replicas.
    pub folded_bytes: u64,
    /// Ids of the codes that they use.
    pub codes: BTreeSet<u16>,
    /// Whether an object was left out, so that the pass has to be repeated.
    pub is_incomplete: bool,
    /// Objects that were left out because some of their blocks could not be read.
    pub unreadable: BTreeSet<ObjectKey>,
    /// Whether a shelf was left out, so that it may have garbage.
    pub is_unswept: bool,
    /// Shards that were found damaged, by their objects. Without an OSD, they cannot be repaired.
    pub damaged: Vec<(ObjectKey, Option<OsdId>)>,
}

impl Progress {
    /// Adds the next page, without its list of damage.
    pub fn append(&mut self, page: Progress) {
        self.next = page.next;
        self.stat.add(&page.stat);
        self.before.add(&page.before);
        self.count.add(&page.count);
        self.folded_bytes += page.folded_bytes;
        self.codes.extend(page.codes);
        self.is_incomplete |= page.is_incomplete;
        self.is_unswept |= page.is_unswept;
        self.unreadable.extend(page.unreadable);
    }

    fn note_lost(&mut self, object: &ObjectKey) {
        let image = object.name.strip_prefix("rbd_data.").and_then(|rest| rest.rsplit('.').nth(1));
        self.stat.note_lost(image.unwrap_or(&object.name));
        self.damaged.push((object.head(), None));
    }
}

/// The next objects, each with all its versions, as they are committed. Clients pass a generation on only from a clone
/// to the head, or from that to a new last clone. So the ascending scan misses none, although it is not atomic.
async fn scan(cx: &Context, mut after: ObjectKey, mut is_single: bool) -> Result<Vec<Stored>> {
    let mut all = Vec::new();
    loop {
        let Reply::Versions(page) = cx.call(Call::Scan { after, is_single }).await? else {
            return Err(Error::Unavailable);
        };
        let last = page.last().map(|last| last.object.clone());
        all.extend(page);
        let Some(clone) = last.filter(|last| *last != last.head()) else { break };
        (after, is_single) = (clone, true);
    }
    if !Canary::DropBeforeCommit.is_on() {
        cx.call(Call::Barrier).await?;
    }
    Ok(all)
}

pub(crate) async fn versions_of(cx: &Context, object: &ObjectKey) -> Result<Vec<Stored>> {
    scan(cx, shard_name(object, Generation(0)), true).await
}

/// Waits for the commit of a procedure that was dropped, and scans a page.
async fn page(cx: &Context, after: ObjectKey) -> Result<(BTreeMap<ObjectKey, Vec<Stored>>, Progress)> {
    cx.call(Call::Barrier).await?;
    let mut objects: BTreeMap<_, Vec<_>> = BTreeMap::new();
    scan(cx, after, false)
        .await?
        .into_iter()
        .for_each(|version| objects.entry(version.object.head()).or_default().push(version));
    let next = objects.keys().next_back().cloned();
    Ok((objects, Progress { next, ..Progress::default() }))
}

pub(crate) fn named(set: &ShardSet, versions: &[Stored]) -> BTreeSet<Generation> {
    let coded = versions.iter().filter_map(|version| version.coded.as_ref());
    coded.filter(|coded| coded.code == set.code.id).map(|coded| coded.generation).collect()
}

pub(crate) fn shelves(set: &ShardSet) -> Vec<(usize, OsdId)> {
    set.holders
        .iter()
        .enumerate()
        .flat_map(|(position, holder)| holder.osds().map(move |osd| (position, osd)))
        .collect()
}

/// Finds out how full some OSDs are that a conversion leaves emptier, so that others as full give it room.
pub async fn ask_fills(cx: &mut Context, object: &ObjectKey, osds: &[OsdId]) {
    let Some(set) = cx.setting.sets.first() else { return };
    for ticket in Vec::from_iter(osds.iter().map(|osd| cx.ask(set, (0, *osd), object, Verb::Fill))) {
        if let Answer::Fill(fill) = cx.answer(ticket).await {
            cx.setting.relieves = cx.setting.relieves.max(Some(fill));
        }
    }
}

/// Counts the next objects. If it `may_change` them, it first folds, recodes, compresses or unfolds those that are due.
pub async fn convert(cx: &Context, after: ObjectKey, policy: Policy, may_change: bool) -> Result<Progress> {
    let (objects, mut progress) = page(cx, after).await?;
    for (object, mut versions) in objects {
        let (mut count, is_cold) =
            (Count::of(&versions, &policy, &cx.setting.sets), policy.is_cold(&versions));
        progress.before.add(&count);
        let is_due = |version| policy.is_due(version, policy.permille, is_cold);
        if may_change && versions.iter().any(is_due) && !policy.is_too_thin(&versions) {
            if policy.code.is_none() {
                reserve(cx, &object, &versions, count.space).await?;
            }
            for is_retry in [false, true] {
                let losses = if is_retry && cx.accepts_loss(&object) { Losses::Record } else { Losses::Fail };
                let result = convert_object(cx, &object, (&policy, losses), &mut progress).await;
                versions = collect(cx, &object, &mut progress).await?;
                match result {
                    Err(Error::Lost) if !is_retry => {
                        scrub_object(cx, &versions, 0, &mut progress).await?;
                        continue;
                    }
                    Err(Error::Overtaken) => progress.is_incomplete = true,
                    Err(Error::Lost) => _ = progress.unreadable.insert(object.head()),
                    other => other?,
                }
                break;
            }
            count = Count::of(&versions, &policy, &cx.setting.sets);
        }
        progress.count.add(&count);
        progress.codes.extend(versions.iter().filter_map(|version| Some(version.coded.as_ref()?.code)));
    }
    Ok(progress)
}

async fn convert_object(
    cx: &Context,
    object: &ObjectKey,
    (policy, losses): (&Policy, Losses),
    progress: &mut Progress,
) -> Result<()> {
    let versions = versions_of(cx, object).await?;
    let (is_cold, mut outcome) = (policy.is_cold(&versions), Ok(()));
    let may_shrink = policy.compresses_all || policy.recodes_compressed(&versions);
    let compresses = is_cold || may_shrink && !Canary::RecodingExpands.is_on();
    let mut chain =
        policy.code.map(|code| cx.set(code.id)).transpose()?.map(|set| Chain::new(cx, set, compresses));
    let mut is_older_unfolded = false;
    for (at, version) in versions.iter().enumerate() {
        let is_due = policy.is_due(version, Some(0), is_cold);
        let older = versions[..at].last().map(|older| (older, std::mem::take(&mut is_older_unfolded)));
        let result = match &mut chain {
            Some(chain) if is_due && policy.may_fold(version) && live_blocks(version) > 0 => {
                let result = chain.fold(version).await;
                if result.is_ok() {
                    progress.folded_bytes += (version.replicated - version.shared).len() as u64 * BLOCK;
                    continue;
                }
                // An object with lost ranges stays replicated, so that the old code can be retired.
                let is_recoded =
                    version.coded.as_ref().is_some_and(|coded| Some(coded.code) != policy.code_id());
                match result {
                    Err(Error::Lost) if is_recoded && losses == Losses::Record => {
                        unfold(cx, version, older, losses).await
                    }
                    result => result,
                }
            }
            _ if is_due => {
                let result = unfold(cx, version, older, losses).await;
                is_older_unfolded = result.is_ok() && losses == Losses::Fail;
                result
            }
            _ => Ok(()),
        };
        match result {
            // A lost snapshot must not keep the head from being folded.
            Err(Error::Lost) => outcome = result,
            other => other?,
        }
        chain.iter_mut().for_each(|chain| chain.skip(version));
    }
    outcome
}

/// Scrubs the shards of an object, and rebuilds the bad ones. Returns whether all holders have answered.
async fn scrub_object(cx: &Context, versions: &[Stored], seed: u64, progress: &mut Progress) -> Result<bool> {
    let Some(object) = versions.first().map(|version| version.object.head()) else { return Ok(true) };
    let mut is_read = true;
    for set in &cx.setting.sets {
        let mut verdict = repair::scrub(cx, set, versions, seed).await?;
        verdict.damaged.extend(verdict.wrong);
        is_read &= !verdict.is_partial;
        let gap = |position: &usize| {
            Some(Gap { shelf: (*position, set.holders[*position].osd?), has: BTreeSet::new() })
        };
        let gaps: Vec<_> = verdict.damaged.iter().filter_map(gap).collect();
        if verdict.is_inconsistent || !repair::rebuild(cx, set, versions, &gaps, verdict.wrong).await? {
            progress.note_lost(&object);
        } else {
            progress.damaged.extend(gaps.iter().map(|gap| (object.clone(), Some(gap.shelf.1))));
        }
        if !gaps.is_empty() {
            collect(cx, &object, progress).await?;
        }
    }
    Ok(is_read)
}

/// Repairs an object of which a read has met a bad shard.
pub async fn repair_object(cx: &Context, object: &ObjectKey, seed: u64) -> Result<Progress> {
    let mut progress = Progress::default();
    cx.call(Call::Barrier).await?;
    scrub_object(cx, &versions_of(cx, object).await?, seed, &mut progress).await?;
    Ok(progress)
}

/// Scrubs the next objects. The page ends before one of which a holder has not read its shards.
pub async fn scrub(cx: &Context, after: ObjectKey, seed: u64) -> Result<Progress> {
    let (objects, mut progress) = page(cx, after.clone()).await?;
    let mut last = after;
    for (object, versions) in objects {
        if !scrub_object(cx, &versions, seed, &mut progress).await? {
            return Ok(Progress { next: Some(last), is_incomplete: true, ..progress });
        }
        let head = versions.last().filter(|version| version.object.snap == SnapId::HEAD);
        progress.count.objects += 1;
        progress.count.length_bytes += head.map_or(0, |head| head.size);
        last = object;
    }
    Ok(progress)
}

/// Compares the shelves with the next objects of a PG that has `bits` of the hash. Removes garbage, and gives targets
/// and complete holders the shards that they lack.
pub async fn reconcile(cx: &Context, after: ObjectKey, bits: u8) -> Result<Progress> {
    let (objects, mut progress) = page(cx, after.clone()).await?;
    for set in &cx.setting.sets {
        let wanted =
            objects.iter().map(|(object, versions)| (object.clone(), named(set, versions))).collect();
        if set.holders.iter().filter(|holder| holder.osds().next().is_some()).count() < set.code.data.into() {
            objects
                .iter()
                .filter(|(_, versions)| !named(set, versions).is_empty())
                .for_each(|(object, _)| progress.note_lost(object));
        }
        let mut gaps: BTreeMap<ObjectKey, Vec<Gap>> = BTreeMap::new();
        for shelf in shelves(set) {
            let holder = set.holders[shelf.0];
            let is_target = holder.target.is_some_and(|(osd, _)| osd == shelf.1);
            let Some(mut intact) =
                sweep(cx, (set, shelf), (after.clone(), bits), &wanted, &mut progress).await?
            else {
                progress.is_unswept = true;
                if is_target { return Err(Error::Unavailable) } else { continue }
            };
            for (object, named) in wanted.iter().filter(|_| is_target || holder.is_complete) {
                let has = intact.remove(object).unwrap_or_default();
                if has != *named {
                    gaps.entry(object.clone()).or_default().push(Gap { shelf, has });
                }
            }
        }
        for (object, gaps) in gaps {
            // A collection above may have found that a client has deleted versions.
            let versions = versions_of(cx, &object).await?;
            match repair::rebuild(cx, set, &versions, &gaps, None).await {
                Ok(true) => {}
                Ok(false) => progress.note_lost(&object),
                // One block that waits for an OSD must not leave all later objects without redundancy.
                Err(Error::Unavailable) => progress.is_incomplete = true,
                Err(Error::Lost) => {
                    progress.is_incomplete = true;
                    progress.unreadable.insert(object.head());
                }
                Err(error) => return Err(error),
            }
            collect(cx, &object, &mut progress).await?;
        }
    }
    Ok(progress)
}

/// The next shards of a PG on a shelf, as in [`Answer::Listed`]; `None` if that does not answer.
pub(crate) async fn list(
    cx: &Context,
    set: &ShardSet,
    shelf: (usize, OsdId),
    (after, bits): (&ObjectKey, u8),
) -> Option<Vec<(ObjectKey, bool)>> {
    let Answer::Listed(mut shards) = cx.answer(cx.ask(set, shelf, after, Verb::List(bits))).await else {
        return None;
    };
    // The versions of an object in another PG would not be found.
    shards.retain(|(shard, _)| shard > after && (shard.hash ^ after.hash).trailing_zeros() >= bits.into());
    Some(shards)
}

type Generations = BTreeMap<ObjectKey, BTreeSet<Generation>>;

/// Lists a shelf up to the last of the `wanted` objects, or else to the end of the PG, and collects its garbage. Returns
/// the wanted shards that it has intact; `None` if it does not answer.
async fn sweep(
    cx: &Context,
    (set, shelf): (&ShardSet, (usize, OsdId)),
    (mut after, bits): (ObjectKey, u8),
    wanted: &Generations,
    progress: &mut Progress,
) -> Result<Option<Generations>> {
    let mut intact = Generations::new();
    loop {
        let Some(mut shards) = list(cx, set, shelf, (&after, bits)).await else { return Ok(None) };
        shards.retain(|(shard, _)| wanted.keys().next_back().is_none_or(|last| shard <= last));
        let mut littered = BTreeSet::new();
        for (shard, is_intact) in &shards {
            let (object, generation) = (shard.head(), Generation(shard.snap.0));
            if wanted.get(&object).is_some_and(|named| named.contains(&generation)) {
                intact.entry(object).or_default().extend(is_intact.then_some(generation))
            } else {
                littered.extend((!Canary::NoSweep.is_on()).then_some(object))
            }
        }
        for object in littered {
            collect(cx, &object, progress).await?;
        }
        let Some((last, _)) = shards.get(SHARDS_MAX - 1) else { return Ok(Some(intact)) };
        after = last.clone();
    }
}
