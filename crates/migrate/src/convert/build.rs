//! Creates the new cluster, runs it while the data is copied, and stops it.

use super::copy::copy_pool;
use super::survey::{NewOsd, Old, Survey};
use crate::reader::{OsdMap, Pool};
use anyhow::{Context, ensure};
use cairn_client::Client;
use cairn_command::progress;
use cairn_command::session::Session;
use cairn_command::session::{OPERATION_TIMEOUT, options_of};
use cairn_conf::{
    ClientConf, ClusterPlan, DaemonPlan, Layout, create_cluster, create_daemon, free_ports, read_ca,
};
use cairn_machine::bring_up::{Daemons, osds_and_mgrs};
use cairn_machine::device::random_uuid;
use cairn_machine::genesis::found_monitors;
use cairn_machine::machine::Machine;
use cairn_machine::settle::wait_for_quorum;
use cairn_mon_api::{OsdCommand, PoolCommand, PoolSetting, Request};
use cairn_mon_client::MonClient;
use cairn_net::Validity;
use cairn_types::{EntityKind, Fsid, PoolFlag, Weight};
use std::time::{Duration, Instant, SystemTime};

/// Time for the monitors, and then for the OSDs, to start.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Builds the new cluster in `layout`. Its daemons end with this process, however that ends.
pub async fn build(layout: &Layout, old: &Old, survey: &Survey) -> anyhow::Result<()> {
    create(layout, old.monitors, &survey.osds)?;
    let mut daemons = Daemons::new(layout.clone(), true)?;
    let filled = fill(&mut daemons, old, survey).await;
    let stopped = daemons.agent.stop(true).await;
    filled?;
    Ok(stopped.map(drop)?)
}

fn create(layout: &Layout, mons: u8, osds: &[NewOsd]) -> anyhow::Result<()> {
    let (fsid, now) = (Fsid(random_uuid()), SystemTime::now());
    let seed = u128::from_le_bytes(random_uuid()) as u64;
    let plan = ClusterPlan { fsid, now, mons, osds: 0, osd_bytes: 0, seed };
    create_cluster(layout, &plan, |staged| found_monitors(staged, fsid))?;

    // The same search finds the ports of the monitors and mgrs first. Nobody listens on them yet.
    let taken = usize::from(mons) * (DaemonPlan::ports(EntityKind::Mon) + DaemonPlan::ports(EntityKind::Mgr));
    let each = DaemonPlan::ports(EntityKind::Osd);
    let ports = free_ports(Machine::of(layout)?.address, taken + osds.len() * each, seed)?;
    let (ca, monitors) = (read_ca(layout)?, ClientConf::load(&layout.client_conf())?.monitors);
    for (osd, listen) in osds.iter().zip(ports[taken..].chunks(each)) {
        let plan = DaemonPlan {
            name: osd.id.into(),
            monitors: monitors.clone(),
            listen: listen.to_vec(),
            host: osd.host.clone(),
            store_bytes: osd.store_bytes,
        };
        create_daemon(layout, &plan, &ca.issue(&plan.name, Validity::from_now(now))?, |_| anyhow::Ok(()))?;
    }
    Ok(())
}

async fn fill(daemons: &mut Daemons, old: &Old, survey: &Survey) -> anyhow::Result<()> {
    let conf = ClientConf::load(&daemons.layout().client_conf())?;
    let session = start(daemons, &conf).await?;
    let (mon, map) = (&session.mon, old.cluster.map());
    create_pools(mon, map, survey.hosts).await?;
    for &NewOsd { id: osd, reweight: weight, .. } in
        survey.osds.iter().filter(|osd| osd.reweight != Weight::ONE)
    {
        let out = OsdCommand::Out { osds: vec![osd] };
        mon.change(Request::Osd(if weight == Weight::ZERO {
            out
        } else {
            OsdCommand::Reweight { osd, weight }
        }))
        .await?;
    }

    let client = Client::connect(&options_of(&conf)?).await?;
    let bar = progress::bar("copying", "bytes");
    bar.set_length(survey.bytes());
    for (from, found) in old.cluster.pools().zip(&survey.pools) {
        let from = from?;
        let name = &from.settings.name;
        let to = client.pool(name).await?.with_timeout(OPERATION_TIMEOUT);
        copy_pool(&from, found, &to, &bar).await.with_context(|| format!("cannot copy pool '{name}'"))?;
    }
    bar.finish_and_clear();

    for pool in map.pools.values() {
        for setting in settings(pool) {
            mon.change(Request::Pool(PoolCommand::Set { name: pool.name.clone(), setting })).await?;
        }
    }
    Ok(daemons.agent.check()?)
}

/// Starts the monitors and OSDs, and waits until all are up. The copy needs no mgr.
async fn start(daemons: &mut Daemons, conf: &ClientConf) -> anyhow::Result<Session> {
    for name in daemons.layout().daemons()?.into_iter().filter(|name| name.kind() == EntityKind::Mgr) {
        daemons.leave_out(name);
    }
    daemons.start(EntityKind::Mon).await?;
    let (session, progress) = (Session::start(conf).await?, progress::spinner());
    wait_for_quorum(&session, daemons, &progress, START_TIMEOUT).await?;
    progress.finish_and_clear();
    osds_and_mgrs(&session, daemons, false).await?;
    let until = Instant::now() + START_TIMEOUT;
    while !session.mon.osd_map().await?.osds.values().all(|osd| osd.up) {
        daemons.agent.check()?;
        ensure!(Instant::now() < until, "the new OSDs did not start within {START_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(session)
}

/// Creates the pools with their old numbers, on which placement depends. Each gap is filled and freed again.
async fn create_pools(mon: &MonClient, map: &OsdMap, hosts: usize) -> anyhow::Result<()> {
    let mut gap = "gap".to_owned();
    while map.pools.values().any(|pool| pool.name == gap) {
        gap.push('_');
    }
    for id in 1..=map.pool_max {
        let pool = map.pools.get(&id);
        let name = pool.map_or(&gap, |pool| &pool.name);
        // A pool with too few hosts would not accept the copy.
        let reachable = |pool: &Pool| usize::from(pool.min_size).min(hosts).max(1) as u8;
        let create = PoolCommand::Create {
            name: name.clone(),
            size: Some(pool.map_or(1, |pool| pool.size)),
            min_size: Some(pool.map_or(1, reachable)),
            pg_num: Some(pool.map_or(1, |pool| pool.pg_num)),
            rule: None,
            application: pool.map(|pool| pool.application.clone()).unwrap_or_default(),
        };
        mon.change(Request::Pool(create)).await.with_context(|| format!("cannot create pool '{name}'"))?;
        if pool.is_none() {
            mon.change(Request::Pool(PoolCommand::Remove { name: gap.clone(), confirm: gap.clone() }))
                .await?;
        }
    }
    Ok(())
}

/// The settings that follow the copy, because they could block it. The flags lock the others, and come last.
fn settings(pool: &Pool) -> [PoolSetting; 7] {
    [
        PoolSetting::MinSize(pool.min_size),
        PoolSetting::QuotaBytes(pool.quota_bytes),
        PoolSetting::QuotaObjects(pool.quota_objects),
        PoolSetting::Autoscale(pool.autoscale),
        PoolSetting::Flag(PoolFlag::NoDelete, pool.no_delete),
        PoolSetting::Flag(PoolFlag::NoPgChange, pool.no_pg_change),
        PoolSetting::Flag(PoolFlag::NoSizeChange, pool.no_size_change),
    ]
}
