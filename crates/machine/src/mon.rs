//! Creates and removes monitors of this machine.

use crate::dir_option;
use crate::machine::Machine;
use anyhow::{Context as _, bail};
use cairn_command::session::{Session, unexpected};
use cairn_conf::{DaemonPlan, Layout, create_daemon};
use cairn_mon::daemon::{self, Seed};
use cairn_mon_api::{MonCommand, Reply, Request};
use cairn_node::authority::credentials;
use cairn_types::{EntityAddr, EntityKind, EntityName, MonId, MonMap};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Longest time until the new monitor votes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const JOIN_INTERVAL: Duration = Duration::from_millis(200);

/// Creates a monitor on this machine, and returns when it votes.
pub async fn add(session: &Session, layout: &Layout, name: &EntityName) -> anyhow::Result<EntityAddr> {
    if session.mon.mon_map().await?.mons.contains_key(name.id()) {
        bail!("{name} already exists; `cairn mon ls` lists the monitors");
    }
    let addr = EntityAddr { socket: Machine::of(layout)?.listen(EntityKind::Mon)?[0], nonce: 0 };
    let command = MonCommand::Add { name: name.id().to_owned(), addrs: vec![addr] };
    // The monitors assign a number, which the new monitor's files need. It does not vote before it runs.
    let reply = session.mon.change(Request::Mon(command)).await?;
    let Reply::Mon { mon } = reply else { return Err(unexpected(&reply)) };
    let started = start(session, layout, name, mon, addr).await;
    if let Err(error) = started {
        let back = MonCommand::Remove { name: name.id().to_owned() };
        return match session.mon.change(Request::Mon(back)).await {
            Ok(_) => Err(error),
            Err(_) => {
                let (name, dir) = (name.id(), dir_option(layout.dir()));
                let undo =
                    format!("mon.{name} is still being added; cancel that with `cairn mon rm {name}{dir}`");
                Err(error.context(undo))
            }
        };
    }
    let map = wait_until_it_counts(session, name, mon).await?;
    layout.set_monitors(&map.sockets().collect::<Vec<_>>())?;
    Ok(addr)
}

/// Creates and starts the monitor with this number.
async fn start(
    session: &Session,
    layout: &Layout,
    name: &EntityName,
    mon: MonId,
    addr: EntityAddr,
) -> anyhow::Result<()> {
    let map = session.mon.mon_map().await?;
    if map.name_of(mon) != Some(name.id()) {
        bail!("another command removed {name}");
    }
    let plan = DaemonPlan {
        name: name.clone(),
        monitors: map.peers().flat_map(|(_, mon)| &mon.addrs).flat_map(|addr| addr.socket.all()).collect(),
        listen: vec![addr.socket],
        host: String::new(),
        store_bytes: 0,
    };
    let credentials = credentials(layout, name).await?;
    create_daemon(layout, &plan, &credentials, |dir| {
        daemon::create(&dir.join("data"), name, Seed::Joining(map)).map_err(anyhow::Error::from)
    })?;
    let started = cairn_node::start_one(layout, name);
    if started.is_err() {
        remove(layout, name).await?;
    }
    started?;
    Ok(())
}

/// Waits until the new monitor votes, and returns the monitor map that says so.
async fn wait_until_it_counts(session: &Session, name: &EntityName, mon: MonId) -> anyhow::Result<MonMap> {
    let until = Instant::now() + JOIN_TIMEOUT;
    loop {
        let map = session.mon.mon_map().await?;
        if map.mons.get(name.id()).is_some_and(|known| known.id == mon) {
            return Ok(map);
        }
        if map.name_of(mon).is_none() {
            bail!("another command removed {name}");
        }
        if Instant::now() > until {
            bail!(
                "{name} runs but is not in the quorum yet; check with `cairn mon ls`, or cancel with \
                 `cairn mon rm {}`",
                name.id(),
            );
        }
        sleep(JOIN_INTERVAL).await;
    }
}

/// Takes a monitor of this machine out of the map, and removes it when the others no longer need its vote.
pub async fn retire(session: &Session, layout: &Layout, name: &EntityName) -> anyhow::Result<()> {
    session.mon.change(Request::Mon(MonCommand::Remove { name: name.id().to_owned() })).await?;
    let until = Instant::now() + JOIN_TIMEOUT;
    while session.mon.mon_map().await?.peers().any(|(known, _)| known == name.id()) {
        if Instant::now() > until {
            bail!("{name} is still needed for the quorum; check with `cairn mon ls`");
        }
        sleep(JOIN_INTERVAL).await;
    }
    remove(layout, name).await
}

/// Stops a monitor that is not in the monitor map, and removes its directory.
pub async fn remove(layout: &Layout, name: &EntityName) -> anyhow::Result<()> {
    cairn_node::stop_one(layout, name).await?;
    let dir = layout.entity_dir(name);
    std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    Ok(cairn_node::release(layout, name)?)
}
