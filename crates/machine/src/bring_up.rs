//! Starts the daemons, and does the one-time set-up of a new cluster.

use crate::dir_option;
use crate::store::{self, Found};
use cairn_command::session::Session;
use cairn_conf::{DaemonConf, Layout};
use cairn_mon_api::{OsdCommand, PoolCommand, Request, Status};
use cairn_node::core::Restart;
use cairn_node::{Agent, release};
use cairn_types::{EntityKind, EntityName, PoolId};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Name of the pool that a new cluster gets.
const FIRST_POOL: &str = "vms";
const FIRST_POOL_SIZE: u8 = 3;
const FIRST_POOL_PG_NUM: u32 = 32;

/// The daemons of a directory, started kind by kind.
pub struct Daemons {
    layout: Layout,
    /// A daemon that ends is not started again: a user who kills it wants to see the effect.
    pub agent: Agent,
    wanted: BTreeSet<EntityName>,
    left_out: Vec<EntityName>,
}

impl Daemons {
    /// Starts none yet. If `is_followed` is true, the daemons will end with this process.
    pub fn new(layout: Layout, is_followed: bool) -> anyhow::Result<Self> {
        let agent = Agent::new(layout.clone(), Restart::Never, is_followed.then(std::process::id))?;
        Ok(Daemons { layout, agent, wanted: BTreeSet::new(), left_out: Vec::new() })
    }

    /// The cluster's directory.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Excludes a daemon from being started.
    pub fn leave_out(&mut self, name: EntityName) {
        self.left_out.push(name);
    }

    /// Starts the daemons of a kind that are not running.
    pub async fn start(&mut self, kind: EntityKind) -> anyhow::Result<()> {
        let mut names: BTreeSet<EntityName> = self.layout.daemons()?.into_iter().collect();
        names.retain(|name| name.kind() == kind && !self.left_out.contains(name));
        names.iter().try_for_each(|name| release(&self.layout, name))?;
        self.wanted.extend(names.iter().cloned());
        self.agent.want(self.wanted.clone());
        Ok(self.agent.wait_until_known(&names).await?)
    }
}

/// Starts the mgrs, creates missing OSD stores, and starts the OSDs. With `is_plain`, new stores are not
/// encrypted.
pub async fn osds_and_mgrs(session: &Session, daemons: &mut Daemons, is_plain: bool) -> anyhow::Result<()> {
    let new = super::osd::NewOsd { is_plain, ..Default::default() };
    daemons.start(EntityKind::Mgr).await?;
    let layout = daemons.layout().clone();
    let map = &session.mon.osd_map().await?;
    for name in layout.daemons()? {
        let Some(osd) = name.osd_id() else { continue };
        let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
        if let Err(error) = super::locate::before_start(&conf).await {
            eprintln!("{error:#}");
        }
        match store::look(&conf, osd, map)? {
            Found::Store if map.osds.get(&osd).is_some_and(|info| info.is_destroyed()) => {
                let (id, dir) = (osd.0, dir_option(layout.dir()));
                eprintln!(
                    "{osd} is not started because it was destroyed. `cairn osd create --id {id}{dir}` replaces it."
                );
                daemons.leave_out(name);
            }
            Found::Store => {}
            Found::Nothing => _ = store::make(&layout, &conf, map, osd, None, &new).await?,
            Found::HalfMade => {
                let destroy = OsdCommand::Destroy { osd, confirmed: true };
                session.mon.change(Request::Osd(destroy)).await?;
                store::make(&layout, &conf, map, osd, None, &new).await?;
            }
            Found::Gone => {
                eprintln!(
                    "{osd} is not started because its store {} is missing. To replace it with an empty one, run \
                     `cairn osd destroy {} --yes` and `cairn osd create --id {}{}`.",
                    store::path_of(&conf)?.display(),
                    osd.0,
                    osd.0,
                    dir_option(layout.dir()),
                );
                daemons.leave_out(name);
            }
        }
    }
    daemons.start(EntityKind::Osd).await
}

/// Creates the first pool when all OSDs are up. Returns true if nothing is left to do. This is also the case
/// if there was ever a pool, since an operator may have removed it.
pub async fn first_pool(session: &Session, status: &Status) -> anyhow::Result<bool> {
    let osd = &status.osd;
    if session.mon.osd_map().await?.pool_max > PoolId(0) || osd.total == 0 {
        return Ok(true);
    }
    if osd.up < osd.total {
        return Ok(false);
    }
    create_first_pool(session, osd.total).await?;
    Ok(true)
}

/// Creates the pool `vms` with three copies, or fewer if there are fewer `places` for them. It would never be
/// healthy otherwise.
pub async fn create_first_pool(session: &Session, places: u64) -> anyhow::Result<()> {
    let size = FIRST_POOL_SIZE.min(u8::try_from(places).unwrap_or(FIRST_POOL_SIZE));
    let command = PoolCommand::Create {
        name: FIRST_POOL.to_owned(),
        size: Some(size),
        min_size: Some(cairn_mon::service::osd::usual_min_size(size)),
        pg_num: Some(FIRST_POOL_PG_NUM),
        rule: None,
        application: "rbd".to_owned(),
    };
    session.mon.change(Request::Pool(command)).await?;
    Ok(())
}

/// Waits until a new OSD is up, and until the first pool exists if this OSD completes it. So the next command finds both.
pub async fn wait_until_serving(session: &Session, osd: cairn_types::OsdId) -> anyhow::Result<()> {
    const PATIENCE: Duration = Duration::from_secs(60);
    let begun = Instant::now();
    loop {
        let map = session.mon.osd_map().await?;
        if map.flags.has(cairn_types::OsdFlag::NoUp)
            || map.is_up(osd) && !cairn_node::core::member::is_first_pool_due(&map)
        {
            return Ok(());
        }
        if begun.elapsed() > PATIENCE {
            cairn_command::progress::note(&format!(
                "{osd} was created, but does not serve yet: see `cairn health` and its log"
            ));
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
