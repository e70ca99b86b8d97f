//! Deletes images from the trash as `cairn_mgr::core::trash` decides, and what killed commands have left. Each pool has
//! a task of its own, so that one which does not answer delays no other.

mod commands;
mod records;
mod sweep;

use cairn_admin::session::OPERATION_TIMEOUT;
use cairn_client::{Client, ClientOptions, ObjectIo, image};
use cairn_mgr::{ImageCall, TrashCall};
use cairn_types::PoolId;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use sweep::{Marked, RETRY, Sweep};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_secs(3_600);
/// Time until the first purge of a mgr that has become active. It may not stay so for a whole interval.
const FIRST_AFTER: Duration = Duration::from_secs(30);
/// Least time between two passes through a pool, so that many commands share one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const COMMANDS_AT_ONCE: usize = 64;

/// A client that exists only while it is used. So an idle mgr has no connections to OSDs, and a fenced one recovers.
struct Connector {
    options: ClientOptions,
    current: Mutex<Weak<Client>>,
}

impl Connector {
    async fn client(&self) -> anyhow::Result<Arc<Client>> {
        let mut current = self.current.lock().await;
        let client = match current.upgrade() {
            Some(client) => client,
            None => Arc::new(Client::connect(&self.options).await?),
        };
        *current = Arc::downgrade(&client);
        Ok(client)
    }

    async fn pools(&self) -> anyhow::Result<Vec<PoolId>> {
        Ok(self.client().await?.refresh().await?.pools.keys().copied().collect())
    }
}

/// Answers commands, and looks into the trash of all pools while this mgr is the active one.
pub async fn empty(
    options: ClientOptions,
    mut follows: watch::Receiver<bool>,
    mut calls: mpsc::Receiver<ImageCall>,
) {
    let connector = Arc::new(Connector { options, current: Mutex::default() });
    // Each wakes the task of a pool, which ends when it is dropped.
    let mut pools: BTreeMap<PoolId, mpsc::Sender<()>> = BTreeMap::new();
    let (mut commands, mut is_active, mut list_at) = (JoinSet::new(), false, Instant::now());
    loop {
        let mut due = Vec::new();
        tokio::select! {
            changed = follows.changed() => {
                let Ok(()) = changed else { return };
                if std::mem::replace(&mut is_active, *follows.borrow()) != is_active {
                    pools.clear();
                    list_at = Instant::now() + FIRST_AFTER;
                }
            }
            Some(call) = calls.recv(), if commands.len() < COMMANDS_AT_ONCE => {
                commands.spawn(answer(connector.clone(), call));
            }
            Some(changed) = commands.join_next() => due.extend(changed.ok().flatten().filter(|_| is_active)),
            () = sleep_until(list_at), if is_active => match connector.pools().await {
                Ok(all) => (due, list_at) = (all, Instant::now() + INTERVAL),
                Err(error) => {
                    tracing::warn!("cannot look into the trash of any pool: {error:#}");
                    list_at = Instant::now() + FIRST_AFTER;
                }
            },
        }
        pools.retain(|_, wake| !wake.is_closed());
        for pool in due {
            pools.entry(pool).and_modify(|wake| _ = wake.try_send(())).or_insert_with(|| {
                let (wake, woken) = mpsc::channel(1);
                tokio::spawn(tend(connector.clone(), pool, woken));
                wake
            });
        }
    }
}

/// Returns the pool whose trash has new work.
async fn answer(connector: Arc<Connector>, call: ImageCall) -> Option<PoolId> {
    let TrashCall { client, command, mut reply } = match call {
        ImageCall::Trash(call) => call,
        ImageCall::Names(images, reply) => {
            let client = connector.client().await.ok()?;
            _ = reply.send(super::names::look_up(&client, images).await);
            return None;
        }
    };
    let run = async {
        commands::run(&*connector.client().await.map_err(commands::failed)?, &client, command).await
    };
    let outcome = tokio::select! {
        outcome = run => outcome,
        () = reply.closed() => return None,
    };
    let changed = outcome.as_ref().ok().and_then(|(_, pool)| *pool);
    _ = reply.send(outcome.map(|(output, _)| output));
    changed
}

/// Runs until the pool is gone, or this mgr is no longer active.
async fn tend(connector: Arc<Connector>, id: PoolId, mut woken: mpsc::Receiver<()>) {
    let (mut marked, mut tidy_at) = (Marked::new(), Instant::now());
    loop {
        let mut sweep = Sweep { pause: INTERVAL, marked: Marked::new() };
        let pass = async {
            let client = connector.client().await?;
            if !client.refresh().await?.pools.contains_key(&id) {
                return anyhow::Ok(false);
            }
            let pool = client.pool_with_id(id).await?.with_timeout(OPERATION_TIMEOUT);
            for io in image::namespaces(&pool).await? {
                if let Err(error) = sweep.namespace(&io, &marked).await {
                    tracing::warn!(pool = io.pool_name(), "cannot empty the trash: {error:#}");
                    sweep.again_within(RETRY);
                }
            }
            if tidy_at <= Instant::now() {
                tidy_at = Instant::now() + INTERVAL / 2;
                let forgotten = cairn_admin::vm::forget_promotions(&pool).await;
                cairn_admin::vm::remove_abandoned(&pool).await.and(forgotten)?;
            }
            Ok(true)
        };
        let exists = pass.await.unwrap_or_else(|error| {
            tracing::warn!(pool = %id, "cannot look into the trash of a pool: {error:#}");
            sweep.again_within(RETRY);
            true
        });
        marked = sweep.marked;
        sleep(PAUSE_MIN).await;
        if !exists || timeout(sweep.pause, woken.recv()).await == Ok(None) {
            return;
        }
    }
}
