//! Makes scheduled snapshots, mirrors and backups, empties the trash of pools and looks for missing images,
//! while the mgr of this process is the active one. It drives `cairn_mgr::core::schedules`.
//!
//! It runs beside the mgr, on a thread of its own and with the certificate of the machine's client, because a mgr may not
//! use images. Each cluster has mgrs, while a cluster of `cairn up --detach` has no node agent.

mod connections;
mod dangling;
mod identity;
mod names;
mod peers;
mod run;
mod send;
mod snap_ids;
mod trash;
mod vms;

use anyhow::Context as _;
use cairn_admin::session::options_of;
use cairn_admin::session::{Session, block_on, unexpected};
use cairn_client::ClientOptions;
use cairn_conf::{DaemonConf, Layout};
use cairn_core::Core;
use cairn_mgr::ImageCall;
use cairn_mgr::core::schedules::{Effect, Event, Scheduler};
use cairn_mon_api::schedules::ImagePath;
use cairn_mon_api::schedules::Schedule;
use cairn_mon_api::vm_schedules::{VmJob, VmSchedule};
use cairn_mon_api::{Query, Reading, Request, ScheduleCommand};
use cairn_mon_client::{MonClient, Update, Wants};
use cairn_types::SharedMap;
use connections::Connections;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Starts a thread that does the work until the process ends. Returns where it takes what the mgr asks about images.
pub fn start(mgr: &DaemonConf) -> anyhow::Result<mpsc::Sender<ImageCall>> {
    let (caller, calls) = mpsc::channel(1);
    let dir = mgr.path.parent().and_then(Path::parent).context("a mgr is in the directory of a cluster")?;
    let (conf, name) = (Layout::new(dir).client_conf(), mgr.name.id().to_owned());
    let work = move || {
        if let Err(error) = block_on(serve(&conf, &name, calls)) {
            tracing::error!("this mgr makes no scheduled snapshots: {error:#}");
        }
    };
    std::thread::Builder::new().name("schedules".to_owned()).spawn(work).context("cannot start a thread")?;
    Ok(caller)
}

async fn serve(conf: &Path, mgr: &str, calls: mpsc::Receiver<ImageCall>) -> anyhow::Result<()> {
    let (conf, mut session) = Session::until_started(conf).await;
    let (options, fsid) = (options_of(&conf)?, conf.fsid.to_string());
    session.mon.subscribe(Wants { mgr_map: true, schedules: true, ..Wants::default() });
    let (events, mut received) = mpsc::unbounded_channel();
    let (is_active, follows) = watch::channel(false);
    tokio::spawn(dangling::check(options.clone(), follows.clone()));
    tokio::spawn(peers::keep_current(session.mon.clone(), follows.clone()));
    tokio::spawn(trash::empty(options.clone(), follows, calls));
    let mut driver = Driver {
        options: options.clone(),
        core: Scheduler::default(),
        session: session.share(),
        connections: Connections::new(options, &fsid),
        events,
    };
    loop {
        let event = tokio::select! {
            Some(event) = received.recv() => event,
            Some(update) = session.updates.recv() => {
                match update {
                    Update::MgrMap(map) => {
                        let active = map.active.is_some_and(|(active, _)| active == mgr);
                        is_active.send_replace(active);
                    }
                    Update::Schedules => {}
                    _ => continue,
                }
                let carries_out = *is_active.borrow();
                let (images, vms) = if carries_out { driver.read().await? } else { Default::default() };
                Event::Schedules(images, vms)
            }
            () = cairn_net::clock::sleep_until(driver.core.next_wakeup()) => Scheduler::tick(),
        };
        driver.handle(event).await;
    }
}

struct Driver {
    options: ClientOptions,
    core: Scheduler,
    session: Session,
    connections: Connections,
    /// Leads back to [`serve`].
    events: mpsc::UnboundedSender<Event>,
}

impl Driver {
    /// Reads the schedules. Waits until the monitors answer, because nothing can be done before.
    async fn read(&self) -> anyhow::Result<(SharedMap<ImagePath, Schedule>, SharedMap<VmJob, VmSchedule>)> {
        match self.session.impatient(Duration::MAX).read(Query::SchedulesToRun).await? {
            Reading::Schedules(map) => {
                self.connections.set_peers(map.peers).await;
                Ok((map.schedules, map.vms))
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn handle(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.core.handle(cairn_net::clock::now(), event, &mut effects);
        for effect in effects {
            let (mon, connections) = (self.session.mon.clone(), self.connections.clone());
            let (events, options) = (self.events.clone(), self.options.clone());
            tokio::spawn(async move {
                let event = match effect {
                    Effect::Run(run) => run::carry_out(&mon, &connections, run).await,
                    Effect::Send(send) => send::carry_out(&mon, &connections, send).await,
                    Effect::RunVm(run) => vms::carry_out(mon, options, run).await,
                };
                // The receiver lives as long as this runtime.
                let _ = events.send(event);
            });
        }
        if self.core.is_idle() {
            self.connections.close().await;
        }
    }
}

/// Tells the monitors of a result.
async fn record(mon: &MonClient, image: &ImagePath, command: ScheduleCommand) {
    if let Err(error) = mon.change(Request::Schedule(command)).await {
        // The schedule may have ended meanwhile.
        tracing::info!(%image, "cannot record the result of a schedule: {error}");
    }
}
