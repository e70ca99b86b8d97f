//! The maps that the OSDs have in their stores.

use crate::exported::Exported;
use anyhow::{anyhow, bail};
use cairn_conf::{DaemonConf, Layout};
use cairn_mon::service::osd::OsdMapHistory;
use cairn_mon_api::message::{MonPublication, MonSubscribe, from_frame, to_frame};
use cairn_mon_api::{MapBatch, Need, Publication};
use cairn_net::{Connection, Delivery, Endpoint, Expect, Receive};
use cairn_types::{EntityName, Epoch, OsdId, OsdMap, OsdMapIncremental, SocketAddrs};
use cairn_wire::{GoodbyeReason, Lane, LaneSet};
use futures_util::future::join_all;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Longest wait for one message from an OSD, which may be starting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub struct OsdMaps {
    pub first: OsdMap,
    pub increments: Vec<OsdMapIncremental>,
    pub newest: OsdMap,
}

/// What became of the OSDs of the cluster.
#[derive(Debug, Default)]
pub struct Found {
    pub maps: BTreeMap<OsdId, OsdMaps>,
    /// OSDs that did not answer, with the reason.
    pub missing: BTreeMap<OsdId, String>,
    /// OSDs that did not answer, and whose maps are from files.
    pub offline: Vec<OsdId>,
}

impl Found {
    /// The OSD with the newest map and, among several, with the oldest history.
    pub fn most_advanced(&self) -> Option<(OsdId, &OsdMaps)> {
        let rank = |maps: &OsdMaps| (maps.newest.epoch, Reverse(maps.first.epoch));
        self.maps.iter().map(|(osd, maps)| (*osd, maps)).max_by_key(|(_, maps)| rank(maps))
    }

    /// The newest epoch of each OSD that answered.
    pub fn epochs(&self) -> BTreeMap<OsdId, Epoch> {
        self.maps.iter().map(|(osd, maps)| (*osd, maps.newest.epoch)).collect()
    }

    /// Checks that all OSDs have followed the same monitors.
    pub fn check(&self) -> anyhow::Result<()> {
        let Some((best, maps)) = self.most_advanced() else { return Ok(()) };
        let history = OsdMapHistory::from_maps(maps.first.clone(), maps.increments.clone())?;
        for (osd, OsdMaps { newest, .. }) in &self.maps {
            if history.map_at(newest.epoch).is_some_and(|known| known != *newest) {
                bail!(
                    "{osd} and {best} have different maps of epoch {}: one of them has followed monitors that were replaced; \
                     stop it and give it up with --without",
                    newest.epoch
                );
            }
        }
        Ok(())
    }
}

/// Asks the OSDs of this machine, and all others that their maps name. A file stands in for one that does not answer.
pub(super) async fn ask_all(
    endpoint: &Endpoint,
    layout: &Layout,
    files: &BTreeMap<OsdId, Exported>,
) -> anyhow::Result<Found> {
    let addr = |osd, file: &Exported| Some(file.newest.osds.get(&osd)?.public?.socket);
    let mut to_ask: BTreeMap<_, _> = files.iter().map(|(&osd, file)| (osd, addr(osd, file))).collect();
    for name in layout.daemons()? {
        if let Some(osd) = name.osd_id() {
            to_ask.insert(osd, Some(DaemonConf::load(&layout.daemon_conf(&name))?.listen));
        }
    }
    let mut found = Found::default();
    while !to_ask.is_empty() {
        let asked = to_ask.iter().map(|(&osd, &addr)| async move { (osd, ask(endpoint, osd, addr).await) });
        for (osd, maps) in join_all(asked).await {
            match maps {
                Ok(Some(maps)) => drop(found.maps.insert(osd, maps)),
                // It was created, and has never run.
                Ok(None) => {}
                Err(_) if files.contains_key(&osd) => {
                    let Exported { maps, newest, .. } = files[&osd].clone();
                    found
                        .maps
                        .insert(osd, OsdMaps { first: maps.first, increments: maps.increments, newest });
                    found.offline.push(osd);
                }
                Err(error) => drop(found.missing.insert(osd, format!("{error:#}"))),
            }
        }
        let Some((_, best)) = found.most_advanced() else { break };
        let has_data =
            best.newest.osds.iter().filter(|(_, info)| !info.is_destroyed() && info.up_from > Epoch(0));
        let others = has_data.map(|(&osd, info)| (osd, info.public.map(|addr| addr.socket)));
        let is_new = |osd: &OsdId| !found.maps.contains_key(osd) && !found.missing.contains_key(osd);
        to_ask = others.filter(|(osd, _)| is_new(osd)).collect();
    }
    if let Some(newest) = found.most_advanced().map(|(_, best)| best.newest.clone()) {
        // An OSD that the cluster has removed is of no interest.
        let is_there = |osd: &OsdId| newest.osds.get(osd).is_some_and(|info| !info.is_destroyed());
        found.missing.retain(|osd, _| is_there(osd));
        found.offline.iter().try_for_each(|osd| files[osd].check(&newest))?;
    }
    Ok(found)
}

async fn ask(endpoint: &Endpoint, osd: OsdId, addr: Option<SocketAddrs>) -> anyhow::Result<Option<OsdMaps>> {
    let addr = addr.ok_or_else(|| anyhow!("its address is unknown"))?;
    let (inbox, mut answers) = mpsc::channel(1);
    let expect = Expect::Entity(EntityName::from(osd));
    let connection = endpoint.connect(addr, &expect, LaneSet::CONTROL, Receive::Channel(inbox)).await?;
    let Some(first) = next(&connection, &mut answers, Epoch(0)).await?.full else { return Ok(None) };
    let (mut newest, mut increments) = (first.clone(), Vec::new());
    loop {
        let batch = next(&connection, &mut answers, newest.epoch).await?;
        if batch.full.is_some() {
            bail!("it has removed old maps meanwhile; try again");
        }
        if batch.increments.is_empty() {
            break;
        }
        batch.increments.iter().try_for_each(|change| newest.follow(change))?;
        increments.extend(batch.increments);
    }
    newest.check()?;
    connection.close(GoodbyeReason::Done);
    Ok(Some(OsdMaps { first, increments, newest }))
}

/// Asks for the maps after an epoch.
async fn next(
    connection: &Connection,
    answers: &mut mpsc::Receiver<Delivery>,
    have: Epoch,
) -> anyhow::Result<MapBatch> {
    let wants = MonSubscribe { osd_map: Some((have, Need::EveryEpoch)), ..MonSubscribe::default() };
    connection.send(Lane::Control, to_frame(&wants)?).await?;
    let answer = timeout(ANSWER_TIMEOUT, answers.recv()).await;
    match answer.map_err(|_| anyhow!("it is connected but does not answer"))? {
        Some(Delivery::Frame { frame, .. }) => match from_frame::<MonPublication>(&frame)?.0 {
            Publication::OsdMaps(batch) => Ok(std::sync::Arc::unwrap_or_clone(batch)),
            _ => bail!("it sent something else than maps"),
        },
        _ => bail!("it closed the connection; its log may tell why"),
    }
}
