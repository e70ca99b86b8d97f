//! Changes of a pool's `size` and `min_size`: what has to be confirmed, and how I/O goes on meanwhile.

use super::crush::refused;
use super::pool_rule::too_few_domains;
use super::prelude::*;
use crate::placed::Places;
use cairn_mon::service::Refusal;
use cairn_mon::service::limits::MAX_POOL_SIZE;
use cairn_mon::service::osd::min_size_after;
use cairn_mon_api::{PoolCommand, PoolSetting};
use cairn_node::plan::STALLED_MAX;
use cairn_types::{PgState, PoolId, ShellWord, Stretch};

/// Time between two looks at the PGs.
const INTERVAL: Duration = Duration::from_secs(1);
/// Looks in a row at which all PGs must have their replicas. At first the map has new OSDs in the acting sets, until the
/// primaries find that these need a backfill.
const CONFIRMATIONS: u32 = 4;

/// A checked change of the replicas of a pool.
pub(super) struct Replicas {
    pool: PoolId,
    /// The `min_size` afterwards.
    pub min_size: u8,
    /// The number of replicas that exist, if that is less. I/O would wait for a backfill of all data.
    existing: Option<u8>,
    /// What the operator has accepted.
    pub warning: Option<String>,
}

impl Replicas {
    /// Refuses settings that stop I/O, and those that end redundancy or degrade the pool unless `is_confirmed`. Returns
    /// `None` if they leave the replicas alone.
    pub async fn check(
        admin: &Admin,
        name: &str,
        settings: &[PoolSetting],
        is_confirmed: bool,
    ) -> anyhow::Result<Option<Replicas>> {
        let (mut size, mut min_size) = (None, None);
        for setting in settings {
            match setting {
                PoolSetting::Size(asked) => size = Some(*asked),
                PoolSetting::MinSize(asked) => min_size = Some(*asked),
                _ => {}
            }
        }
        if size.is_none() && min_size.is_none() {
            return Ok(None);
        }
        let map = admin.mon().osd_map().await?;
        let (id, pool) =
            map.pool_by_name(name).ok_or_else(|| refused(Refusal::NoPool { pool: name.to_owned() }))?;
        let size = size.unwrap_or(pool.size);
        let min_size = min_size.unwrap_or(min_size_after(pool, size));
        if size > MAX_POOL_SIZE || !(1..=size).contains(&min_size) {
            return Err(refused(Refusal::BadSizes { size, min_size }).into());
        }
        if size == 1 && pool.size > 1 && !is_confirmed {
            return Err(invalid(format!(
                "with one replica, a single failed disk loses data of pool '{name}': accept that with --yes"
            )));
        }
        let has_both = |size, min_size| size >= Stretch::SIZE && min_size <= Stretch::ROOM_SIZE;
        if map.stretch.is_some()
            && has_both(pool.size, pool.min_size)
            && !has_both(size, min_size)
            && !is_confirmed
        {
            return Err(invalid(format!(
                "with size {size} and min_size {min_size}, pool '{name}' would not serve without one of the rooms: \
                 accept that with --yes"
            )));
        }
        let mut warning = None;
        if let Some(domains) = too_few_domains(&map, pool, size)? {
            let lack = format!("pool '{name}' has a place for only {domains} of its {size} replicas");
            if usize::from(min_size) > domains && min_size > pool.min_size {
                return Err(invalid(format!(
                    "{lack}, so all its I/O would wait for min_size {min_size}: add machines with OSDs first"
                )));
            }
            if size > pool.size && !is_confirmed {
                return Err(invalid(format!(
                    "{lack}, and would be degraded: add machines with OSDs first, or accept that with --yes"
                )));
            }
            warning = Some(format!("{lack}, and is degraded until you add machines"));
        }
        let mut existing = None;
        if min_size > pool.size {
            let stat = admin.mon().digest().await?.and_then(|digest| digest.pools.get(&id).copied());
            existing = stat.is_none_or(|stat| stat.objects > 0).then_some(pool.size);
        }
        Ok(Some(Replicas { pool: id, min_size, existing, warning }))
    }

    /// After the change: lets the pool serve with the replicas that it has, until there are enough for its new `min_size`.
    pub async fn keep_serving(&self, admin: &Admin) -> anyhow::Result<()> {
        let Some(existing) = self.existing else { return Ok(()) };
        let name = self.set_min_size(admin, existing).await?;
        admin.interruptible(self.wait(admin)).await.with_context(|| {
            format!(
                "pool '{name}' has its new size, but min_size is still {existing}: once no copies are missing, run \
                 `cairn pool set {} min_size {}`",
                ShellWord(&name),
                self.min_size
            )
        })?;
        self.set_min_size(admin, self.min_size).await.map(drop)
    }

    /// Returns the name that the pool has by now.
    async fn set_min_size(&self, admin: &Admin, min_size: u8) -> anyhow::Result<String> {
        let map = admin.mon().osd_map().await?;
        let name = map.pools.get(&self.pool).context("the pool was removed")?.name.clone();
        let setting = PoolSetting::MinSize(min_size);
        admin.change(Request::Pool(PoolCommand::Set { name: name.clone(), setting })).await?;
        Ok(name)
    }

    /// Waits until each PG serves with `min_size` replicas.
    async fn wait(&self, admin: &Admin) -> anyhow::Result<()> {
        let bar = progress::bar("creating replicas", "PGs");
        let (mut confirmations, mut last, mut progressed) = (0, None, Instant::now());
        while confirmations < CONFIRMATIONS {
            sleep(INTERVAL).await;
            let (map, digest) = (admin.mon().osd_map().await?, admin.mon().digest().await?);
            let pool = map.pools.get(&self.pool).context("the pool was removed")?;
            anyhow::ensure!(pool.size >= self.min_size, "another command has set size {}", pool.size);
            let mut pgs = Places::new(&map, digest.as_ref())?.of_pool(self.pool, pool);
            pgs.retain(|pg| {
                pg.acting.len() >= self.min_size.into() && pg.state.is_some_and(|it| it.has(PgState::ACTIVE))
            });
            bar.counter()(pgs.len() as u64, pool.pg_num.into());
            confirmations = if pgs.len() == pool.pg_num as usize { confirmations + 1 } else { 0 };
            let counts = digest.and_then(|digest| Some(digest.pools.get(&self.pool)?.counts));
            let now = Some((pgs.len(), counts.map(|counts| counts.degraded + counts.misplaced)));
            if now != last {
                (last, progressed) = (now, Instant::now());
            }
            if progressed.elapsed() > STALLED_MAX {
                bail!(
                    "no replica was created for {} minutes: see `cairn health`",
                    STALLED_MAX.as_secs() / 60
                );
            }
        }
        Ok(())
    }
}
