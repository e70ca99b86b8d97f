//! The further measurements of `--report`.

use super::pools::{self, MAIN, Model};
use super::recovery::{self, Scenario};
use super::report::{Host, Redundancy, Report, Together};
use super::{IMAGE, LARGE, Run, SMALL, state};
use anyhow::{Context as _, bail};
use cairn_admin::host::{self, HostRequest, RemoteLoad};
use cairn_client::bench::{Summary, Work};
use cairn_client::image::{self, CreateOptions, ORDER_DEFAULT};
use cairn_client::{Client, Pool};
use cairn_command::text;
use cairn_mon_api::{ConfigCommand, ConfigSection, OPTIONS, PoolSetting, Query, Reading, Request};
use cairn_types::{OsdId, PgState, RecoveryPriority};
use futures_util::future::try_join_all;

const DEPTHS: [u16; 8] = [1, 2, 4, 8, 16, 32, 64, 128];
/// The loads for each kind of redundancy. The first fills the image.
const LOADS: [(Work, u64, u16); 4] = [
    (Work::Write, LARGE, 16),
    (Work::Read, LARGE, 16),
    (Work::RandomWrite, SMALL, 1),
    (Work::RandomWrite, SMALL, 32),
];
/// Codes as data and parity shards. The first that fits the cluster is measured.
const CODES: [(u8, u8); 3] = [(4, 2), (2, 2), (2, 1)];
/// Share of the whole time, as 1/n, for each load.
const LOAD_SHARE: u32 = 20;
/// Most bytes of the images in the further pools, and of each machine's objects.
const SMALL_IMAGE_BYTES: u64 = 256 << 20;
const PRIORITY: &str = "recovery_priority";

/// Adds the machines with the disks of these OSDs, and the settings.
pub async fn describe(client: &Client, osds: &[OsdId], report: &mut Report) -> anyhow::Result<()> {
    for node in client.mon().node_reports().await? {
        let Some(own) = node.report else { continue };
        let disks =
            own.disks.iter().filter(|disk| disk.osds.iter().any(|(osd, _)| osds.contains(osd))).map(|disk| {
                let kind = if disk.is_rotational { "hard disk" } else { "flash" };
                format!(
                    "{} ({}, {kind})",
                    disk.model.as_deref().unwrap_or(&disk.path),
                    text::bytes(disk.size_bytes)
                )
            });
        let (name, disks) = (node.name.to_string(), disks.collect());
        report.machines.push(Host {
            name,
            processors: own.processors,
            memory_bytes: own.memory_bytes,
            kernel: own.kernel,
            disks,
        });
    }
    let Reading::Config(config) = client.mon().read(Query::Config).await? else {
        bail!("the settings are unknown")
    };
    let changed = OPTIONS.iter().filter(|option| config.of_monitors(option.name) != option.default);
    report.settings = changed
        .map(|option| (option.name.to_owned(), option.format(config.of_monitors(option.name))))
        .collect();
    Ok(())
}

pub async fn set_priority(client: &Client, priority: RecoveryPriority) -> anyhow::Result<()> {
    if client.refresh().await?.background.recovery != priority {
        let set = ConfigCommand::Set {
            section: ConfigSection::Global,
            option: PRIORITY.into(),
            value: priority.to_string(),
        };
        let advice =
            format!("cannot change a setting; do so with `cairn config set recovery_priority {priority}`");
        client.mon().change(Request::Config(set)).await.context(advice)?;
    }
    Ok(())
}

impl Run<'_> {
    /// IOPS against latency.
    pub(super) async fn depths(&mut self, report: &mut Report) -> anyhow::Result<()> {
        for work in [Work::RandomWrite, Work::RandomRead] {
            for depth in DEPTHS {
                let row = self.row(self.image, self.span, (work, SMALL, depth), LOAD_SHARE, report).await?;
                report.depths.push(row);
            }
        }
        Ok(())
    }

    /// The cost of so many replicas, or of a code.
    pub(super) async fn redundancy(
        &mut self,
        model: &Model,
        size: Option<u8>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let (client, mut model) = (self.pool.client(), model.clone());
        model.size = size.or(model.size);
        let suffix = size.map_or("coded".to_owned(), |size| size.to_string());
        let pool = pools::create(client, &format!("{MAIN}-{suffix}"), model).await?;
        let measured = self.redundancy_in(&pool, size, report).await;
        pools::remove_all(client, Some(MAIN)).await?;
        measured
    }

    async fn redundancy_in(
        &mut self,
        pool: &Pool,
        size: Option<u8>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let kind = match size {
            Some(size) if pools::has_places(pool).await? => {
                Some((text::counted(size.into(), "replica"), f64::from(size)))
            }
            Some(_) => None,
            None => choose_code(pool).await?,
        };
        let Some((name, space)) = kind else {
            let what = size.map_or("a code".to_owned(), |size| format!("{size} replicas"));
            report.notes.push(format!("The cluster has too few machines or disks for {what}."));
            return Ok(());
        };
        pools::wait_until_clean(pool).await?;
        let mut span = self.span.min(SMALL_IMAGE_BYTES);
        let image = image::begin(pool, IMAGE, CreateOptions { size: span, order: ORDER_DEFAULT }).await?;
        let mut rows = Vec::new();
        for load in LOADS {
            let row = self.row(&image, span, load, LOAD_SHARE, report).await?;
            if rows.is_empty() {
                span = span.min(row.ops * LARGE);
                if size.is_none() {
                    recovery::rewrite(&image, span, true).await?;
                }
            }
            rows.push(row);
        }
        report.redundancy.push(Redundancy { name, space, rows });
        Ok(image.close().await?)
    }

    /// A client on each machine, all at once.
    pub(super) async fn together(&mut self, report: &mut Report) -> anyhow::Result<()> {
        let mon = self.pool.client().mon();
        let nodes: Vec<_> = mon.nodes().await?.nodes.keys().cloned().collect();
        if nodes.is_empty() {
            report
                .notes
                .push("The cluster has no node agents, so no clients ran on its machines.".to_owned());
            return Ok(());
        }
        let objects = ((self.span / nodes.len() as u64).min(SMALL_IMAGE_BYTES) >> ORDER_DEFAULT).max(1);
        let duration_ms = text::millis(self.duration / LOAD_SHARE);
        let timed = [(Work::RandomWrite, SMALL, 32), (Work::RandomRead, SMALL, 32), (Work::Write, LARGE, 16)];
        // The first load only creates the objects.
        for (at, (work, block_len, depth)) in [LOADS[0]].into_iter().chain(timed).enumerate() {
            self.bar.set_message(format!("{} {} on all machines", crate::name(work), text::size(block_len)));
            let ask = async |node: &cairn_types::HostName| {
                let (pool, prefix, duration_ms) =
                    (MAIN.to_owned(), format!("{node}."), (at > 0).then_some(duration_ms));
                let load = RemoteLoad { pool, prefix, objects, work, block_len, depth, duration_ms };
                anyhow::Ok((
                    node.to_string(),
                    host::ask::<Summary>(mon, node, &HostRequest::Load(load)).await?.0,
                ))
            };
            let machines = try_join_all(nodes.iter().map(ask)).await?.into_iter().collect();
            report.together.extend((at > 0).then(|| Together {
                work: crate::name(work).to_owned(),
                block_len,
                depth,
                machines,
            }));
        }
        Ok(())
    }

    /// Recovery with each priority, and a rebuild without a client. `may_fail`: whether users' data may lack a copy.
    pub(super) async fn timelines(&mut self, may_fail: bool, report: &mut Report) -> anyhow::Result<()> {
        let client = self.pool.client();
        if report.pool.size < 2 {
            report.notes.push("A pool with one replica does not recover.".to_owned());
            return Ok(());
        }
        // The mgr may still count a pool that was just removed.
        pools::wait_until_clean(self.pool).await?;
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        let (_, digest) = state(client).await?;
        if digest.pgs_where(|state| !state.has(PgState::CLEAN)) > 0 {
            bail!("other pools are not clean, and their recovery must keep its priority; see `cairn status`");
        }
        let osd = self.busiest_osd().await?;
        let map = client.refresh().await?;
        let mut others = map.pools.keys().filter(|id| **id != self.pool.id());
        let is_shared = others.any(|id| {
            digest.pools.get(id).is_none_or(|stat| stat.objects > 0)
                && (pools::pgs_by_osd(&map, *id).is_ok_and(|pgs| pgs.contains_key(&osd))
                    || map.pools[id].coding.code.is_some())
        });
        let fails = match recovery::check(&client.mon().health().await?, &map) {
            _ if is_shared && !may_fail => {
                Err(format!("{osd} has data of other pools; --recovery allows marking it down"))
            }
            Err(why) => Err(why.to_string()),
            Ok(()) => Ok(osd),
        };
        if let Err(why) = &fails {
            report.notes.push(format!("No failure and no catch-up were measured: {why}."));
        }
        if report.pool.size == 2 {
            report.notes.push(
                "With two replicas, a rebuild restores a last copy and always runs at full speed.".to_owned(),
            );
        }
        let (pool, image, span) = (self.pool, self.image, self.span);
        let beside = Scenario { pool, image, span, fails: fails.ok(), rebuilds: true, has_client: true };
        let alone = (RecoveryPriority::Recovery, Scenario { fails: None, has_client: false, ..beside });
        for (priority, scenario) in
            RecoveryPriority::ALL.map(|priority| (priority, beside)).into_iter().chain([alone])
        {
            self.bar.set_message(format!("recovery with the priority {priority}"));
            set_priority(client, priority).await?;
            self.may_have_no_up |= scenario.fails.is_some();
            report.timelines.push(recovery::measure(scenario, &mut self.machines).await?);
        }
        report.recovery =
            report.timelines.get(RecoveryPriority::Balanced as usize).and_then(|it| it.recovery());
        Ok(())
    }
}

/// Gives a pool the first code that fits. Returns its name, and the bytes on disks for each byte stored.
async fn choose_code(pool: &Pool) -> anyhow::Result<Option<(String, f64)>> {
    for (data, parity) in CODES {
        if pools::set(pool, PoolSetting::Coding(Some((data, parity)))).await.is_ok() {
            pools::set(pool, PoolSetting::CodingEager(true)).await?;
            return Ok(Some((format!("code {data}+{parity}"), f64::from(data + parity) / f64::from(data))));
        }
    }
    Ok(None)
}
