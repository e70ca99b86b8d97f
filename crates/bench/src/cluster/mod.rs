//! `cairn bench cluster`: measures whether a cluster is as fast as its disks and network allow, and what
//! takes the time if it is not.

mod hardware;
mod machines;
mod page;
mod pools;
mod recovered;
mod recovery;
mod report;
mod study;
mod svg;

pub use recovered::print_recovered;

use anyhow::{Context as _, bail};
use cairn_admin::sentence;
use cairn_client::bench::Work;
use cairn_client::bench::{Load, Progress, image as workers};
use cairn_client::image::{self, CreateOptions, Image, ORDER_DEFAULT};
use cairn_client::{Client, ClientOptions, ObjectIo as _, Pool};
use cairn_command::progress::{self, bar};
use cairn_command::session::{OPERATION_TIMEOUT, block_on, now_ms, unexpected};
use cairn_command::stopping::unless_asked_to;
use cairn_command::text;
use cairn_command::text::bytes;
use cairn_files::new_file::{Existing, NewFile};
use cairn_mon_api::{Query, Reading};
use cairn_types::{Digest, Health, OsdId, OsdMap, Timestamp};
use futures_util::FutureExt as _;
use hardware::Hardware;
use machines::{Machines, Network};
use pools::Model;
use recovery::Scenario;
use report::{Report, Row};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::interval;

/// The image that is written and read. While it exists, no other run can measure in the same pool. The next
/// run removes the image of a run that was killed.
const IMAGE: &str = "cairn-bench";
const SMALL: u64 = 4 << 10;
const LARGE: u64 = 1 << 20;
/// Work, block size and depth of each measurement, in the order of the report.
const ROWS: [(Work, u64, u16); 6] = [
    (Work::RandomWrite, SMALL, 1),
    (Work::RandomWrite, SMALL, 32),
    (Work::RandomRead, SMALL, 1),
    (Work::RandomRead, SMALL, 32),
    (Work::Write, LARGE, 16),
    (Work::Read, LARGE, 16),
];
/// Share of the whole time, as 1/n, for each row. [`MACHINES_SHARE`] is the same for the disks and for the
/// network. The rest is for creating and removing the image.
const ROW_SHARE: u32 = 8;
const MACHINES_SHARE: u32 = 12;
const TIME_MIN: Duration = Duration::from_secs(3);
const IMAGE_BYTES: u64 = 1 << 30;
const IMAGE_BYTES_MIN: u64 = 64 << 20;
/// Share of the free space, as 1/n, that the image may take with all its copies.
const SPACE_SHARE: u64 = 4;
/// If other clients do more than this share, as 1/n, of a row's operations, the report notes that the CPU
/// time includes theirs.
const OTHERS_SHARE: u64 = 20;
/// Time between two updates of the progress bar.
const TICK: Duration = Duration::from_millis(200);

/// Measure a cluster and compare it with its disks and network
///
/// Works on a temporary image, and removes it at the end or after Ctrl-C. The load is heavy: other clients
/// get slower meanwhile.
///
/// OSD CPU and CLIENT are processor time for one operation, in µs. BUSY is the load of the busiest OSD host.
/// HARDWARE is the IOPS that disks and network would allow, SET BY names the one that limits them, and REACHED
/// is the cluster's share of that.
#[derive(clap::Args)]
pub struct Args {
    /// Pool to use, or with --report, whose rule and size the temporary pools get [default: the only one]
    pool: Option<String>,
    /// Total time for the six loads, disks and network; each further load of --report takes a twentieth of it
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "60s")]
    duration: Duration,
    /// Size of the temporary image [default: 1GiB, or what fits into a quarter of the free space]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_disk_size)]
    image_size: Option<u64>,
    /// Also mark an OSD down briefly and measure recovery
    ///
    /// The flag noup is set meanwhile. If this command is killed with SIGKILL, or its machine fails, clear the
    /// flag with `cairn osd unset noup`.
    #[arg(long)]
    recovery: bool,
    /// Write the result as an SVG picture
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Measure much more in temporary pools, and write a page, with the same data in FILE.json
    ///
    /// It adds rising depths, 1 to 3 replicas and a code, clients on all machines, and recovery with each
    /// recovery_priority, which is changed meanwhile. An OSD with data of other pools is marked down only with --recovery.
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// Draw an earlier run, from its page or JSON, together with this one; with two of them, nothing is measured
    #[arg(long, value_name = "FILE", requires = "report")]
    compare: Vec<PathBuf>,
}

/// The result of a run.
pub struct Outcome {
    pub text: String,
    pub document: serde_json::Value,
    /// The steps that have failed. The results of the others are there.
    pub failures: Vec<String>,
}

/// Runs the benchmark.
pub fn run(options: impl FnOnce() -> anyhow::Result<ClientOptions>, args: &Args) -> anyhow::Result<Outcome> {
    if args.duration < TIME_MIN {
        bail!("--duration {:?} is too short: it must be at least {TIME_MIN:?}", args.duration);
    }
    let earlier = args.compare.iter().map(|path| page::read(path)).collect::<Result<Vec<_>, _>>()?;
    let json = args.report.as_deref().filter(|_| earlier.len() < 2).map(|path| path.with_extension("json"));
    if json.is_some() && json == args.report || earlier.len() > 2 {
        bail!("give --report a name that ends with .html, and --compare at most twice");
    }
    // Find out whether the files can be written before the measurement, which takes minutes.
    let create = |path: &Option<PathBuf>| path.as_deref().map(NewFile::create).transpose();
    let files = [create(&args.svg)?, create(&args.report)?, create(&json)?];
    let new = if earlier.len() < 2 { Some(block_on(measure(&options()?, args))?) } else { None };
    let runs: Vec<&Report> = new.iter().chain(&earlier).collect();
    let texts = [svg::draw(runs[0]), page::draw(&runs)?, serde_json::to_string_pretty(runs[0])?];
    for (file, text) in files.into_iter().zip(texts).filter_map(|(file, text)| Some((file?, text))) {
        file.file().write_all(text.as_bytes())?;
        file.publish(Existing::Replace)?;
    }
    let written: Vec<_> =
        args.report.iter().chain(&json).map(|path| Path::display(path).to_string()).collect();
    let mut text = new.as_ref().map(Report::as_text).unwrap_or_default();
    if !written.is_empty() {
        text += &format!("\nWrote {}.", written.join(" and "));
    }
    Ok(Outcome {
        text,
        document: serde_json::to_value(runs[0])?,
        failures: new.map(|it| it.failures).unwrap_or_default(),
    })
}

async fn measure(options: &ClientOptions, args: &Args) -> anyhow::Result<Report> {
    let client = Client::connect(options).await?;
    let (map, (health, digest)) = (client.refresh().await?, state(&client).await?);
    if args.recovery {
        recovery::check(&health, &map)?;
    }
    let named = match args.report {
        Some(_)
            if args.pool.is_none() && map.pools.values().all(|pool| pool.name.starts_with(pools::MAIN)) =>
        {
            None
        }
        _ => Some(pool(&client, &map, args.pool.as_deref()).await?),
    };
    let model = Model::of(&map, named.as_ref().and_then(|pool| map.pools.get(&pool.id())))?;
    // From here on, a signal must not end the process before it has cleaned up.
    let stop = unless_asked_to(std::future::pending::<anyhow::Result<()>>());
    let mut stop = std::pin::pin!(stop);
    if let Some(Err(error)) = (&mut stop).now_or_never() {
        return Err(error);
    }
    let pool = match named.filter(|_| args.report.is_none()) {
        Some(pool) => pool,
        None => pools::create(&client, pools::MAIN, model.clone()).await?,
    };
    let prepared = tokio::select! {
        prepared = prepare(options, args, &pool, &health, &digest) => prepared,
        Err(error) = &mut stop => Err(error),
    };
    let (mut report, machines, image) = match prepared {
        Ok(prepared) => prepared,
        Err(error) if args.report.is_none() || is_of_another_run(&pool).await => return Err(error),
        Err(error) => return pools::remove_all(&client, None).await.and(Err(error)),
    };
    let bar = bar("measuring", "ms");
    if args.report.is_none() {
        bar.set_length(args.duration.as_millis() as u64);
    }
    let (duration, span) = (args.duration, report.pool.image_bytes);
    let mut run =
        Run { pool: &pool, image: &image, machines, duration, span, bar: &bar, may_have_no_up: false };
    let interrupted = tokio::select! {
        () = run.all(args, &model, &mut report) => None,
        Err(error) = stop => Some(error),
        never = show_time(&bar) => never,
    };
    bar.set_message("cleaning up");
    let mut errors = Vec::from_iter(interrupted);
    if run.may_have_no_up {
        errors.extend(recovery::clean_up(&client).await.err());
    }
    if args.report.is_some() {
        errors.extend(study::set_priority(&client, map.background.recovery).await.err());
        errors.extend(pools::remove_all(&client, None).await.err());
    } else {
        let advice = format!(
            "cannot remove the temporary image; do so with `cairn image rm {}/{IMAGE}`",
            pool.pool_name()
        );
        let removed = async { image.close().await.and(image::remove(&pool, IMAGE, |_, _| {}).await) };
        errors.extend(removed.await.context(advice).err());
    }
    bar.finish_and_clear();
    report.failures.extend(errors.iter().map(sentence));
    if report.rows.is_empty() {
        bail!("{}", report.failures.join("; "));
    }
    Ok(report)
}

async fn is_of_another_run(pool: &Pool) -> bool {
    let Ok(id) = image::id_of(pool, IMAGE).await else { return false };
    matches!(image::locker(pool, &id).await, Ok(Some(session)) if session != pool.client().session())
}

/// Connects to the OSDs of a pool, and creates the image there.
async fn prepare(
    options: &ClientOptions,
    args: &Args,
    pool: &Pool,
    health: &Health,
    digest: &Digest,
) -> anyhow::Result<(Report, Machines, Image<Pool>)> {
    let map = pool.client().refresh().await?;
    let osds: Vec<OsdId> = pools::pgs_by_osd(&map, pool.id())?.into_keys().collect();
    let info = map.pools.get(&pool.id()).context("the pool has just been removed")?;
    let image_bytes = image_size(args.image_size, digest, &osds, info.size)?;
    let cairn_types::Pool { size, min_size, pg_num, .. } = *info;
    let described =
        report::Pool { name: info.name.clone(), size, min_size, pg_num, osds: osds.len(), image_bytes };
    let mut report = Report::new(map.fsid, Timestamp(now_ms()), health.status.to_string(), described);
    if !health.checks.is_empty() {
        report.notes.push(format!("The cluster was {} during the measurement.", health.status));
    }
    if args.report.is_some() {
        pools::wait_until_clean(pool).await?;
        study::describe(pool.client(), &osds, &mut report).await?;
    } else if image::limits(pool, None).await?.values().any(|limit| *limit > 0) {
        report.notes.push("The pool's limits hold the load back; --report measures without them.".to_owned());
    }
    let machines = Machines::connect(options, &osds).await?;
    let image = image::begin(pool, IMAGE, CreateOptions { size: image_bytes, order: ORDER_DEFAULT }).await;
    let image =
        image.with_context(|| format!("cannot create the temporary image {}/{IMAGE}", pool.pool_name()))?;
    Ok((report, machines, image))
}

async fn show_time(bar: &progress::Progress) -> Option<anyhow::Error> {
    let (since, mut tick) = (Instant::now(), interval(TICK));
    loop {
        tick.tick().await;
        bar.set_position(since.elapsed().as_millis() as u64);
    }
}

/// The pool with this name, or the only pool if no name is given.
async fn pool(client: &Client, map: &OsdMap, name: Option<&str>) -> anyhow::Result<Pool> {
    let own = |name: &&str| name.starts_with(pools::MAIN);
    let names: Vec<&str> = map.pools.values().map(|pool| &*pool.name).filter(|name| !own(name)).collect();
    let name = match (name, &names[..]) {
        (Some(name), _) => name,
        (None, [only]) => only,
        (None, []) => bail!("there is no pool; create one with `cairn pool create`"),
        (None, names) => bail!("there are several pools; name one: {}", names.join(", ")),
    };
    Ok(client.pool(name).await?.with_timeout(OPERATION_TIMEOUT))
}

async fn state(client: &Client) -> anyhow::Result<(Health, Digest)> {
    let mon = client.mon();
    match (mon.read(Query::Health).await?, mon.read(Query::Digest).await?) {
        (Reading::Health(health), Reading::Digest(Some(digest))) => Ok((health, digest)),
        (Reading::Health(_), _) => {
            bail!("the free space is unknown because no mgr is active; see `cairn health`")
        }
        (other, _) => Err(unexpected(&other)),
    }
}

/// Size of the image: as requested, or the default if there is enough free space.
fn image_size(asked: Option<u64>, digest: &Digest, osds: &[OsdId], copies: u8) -> anyhow::Result<u64> {
    let stats = osds.iter().filter_map(|osd| digest.osds.get(osd));
    let free: u64 = stats.map(|stat| stat.total_bytes.saturating_sub(stat.used_bytes)).sum();
    let object_len = 1 << ORDER_DEFAULT;
    let most = free / SPACE_SHARE / u64::from(copies.max(1)) / object_len * object_len;
    let size = asked.unwrap_or(IMAGE_BYTES.min(most));
    if size > most || size < IMAGE_BYTES_MIN {
        bail!(
            "invalid image size {}: must be from {} to {} (a quarter of the free space)",
            bytes(size),
            bytes(IMAGE_BYTES_MIN),
            bytes(most)
        );
    }
    Ok(size)
}

/// State that the measurements share.
struct Run<'a> {
    pool: &'a Pool,
    image: &'a Image<Pool>,
    machines: Machines,
    duration: Duration,
    /// Bytes at the start of the image that have been written.
    span: u64,
    bar: &'a progress::Progress,
    /// Whether this run may have left the flag noup set.
    may_have_no_up: bool,
}

/// Notes the failure of a step, so that the others go on.
fn keep(report: &mut Report, step: &str, outcome: anyhow::Result<()>) {
    report.failures.extend(outcome.err().map(|error| format!("{step}: {}", sentence(&error))));
}

impl Run<'_> {
    async fn all(&mut self, args: &Args, model: &Model, report: &mut Report) {
        let outcome = self.loads(report).await;
        keep(report, "loads", outcome);
        if report.rows.is_empty() {
            return;
        }
        let outcome = self.hardware(report).await;
        keep(report, "disks and network", outcome);
        if args.report.is_none() {
            let outcome = if args.recovery { self.catch_up(report).await } else { Ok(()) };
            return keep(report, "recovery", outcome);
        }
        let outcome = self.depths(report).await;
        keep(report, "rising depths", outcome);
        for size in [Some(1), Some(2), Some(3), None] {
            let outcome = self.redundancy(model, size, report).await;
            keep(
                report,
                &size.map_or("a code".to_owned(), |size| text::counted(size.into(), "replica")),
                outcome,
            );
        }
        let outcome = self.timelines(args.recovery, report).await;
        keep(report, "recovery", outcome);
        let outcome = self.together(report).await;
        keep(report, "clients on all machines", outcome);
    }

    async fn loads(&mut self, report: &mut Report) -> anyhow::Result<()> {
        // Write the image first, since the other rows read from it.
        for at in [4, 0, 1, 2, 3, 5] {
            let row = self.row(self.image, self.span, ROWS[at], ROW_SHARE, report).await?;
            if report.rows.is_empty() {
                self.span = self.span.min(row.ops * LARGE);
            }
            report.rows.insert(at.min(report.rows.len()), row);
        }
        Ok(())
    }

    async fn hardware(&mut self, report: &mut Report) -> anyhow::Result<()> {
        self.bar.set_message("disks and network");
        let time = self.duration / MACHINES_SHARE;
        let (disks, errors) = self.machines.disks(time).await;
        report.notes.extend(errors.iter().map(|error| format!("A disk was not measured: {error}.")));
        report.disks.clone_from(&disks);
        let Network { to_osds, to_all_bytes_per_s, between } = self.machines.network(time).await?;
        report.network = [&to_osds[..], &between].concat();
        let (copies, osds) = (report.pool.size, report.pool.osds);
        let hardware = Hardware { copies, osds, disks, to_osds, to_all_bytes_per_s, between };
        for row in &mut report.rows {
            row.hardware = hardware.bound(row.work.ends_with("write"), row.block_len, row.depth);
            let rate = row.ops_per_s;
            if row.hardware.take_if(|bound| bound.ops_per_s < rate).is_some() {
                report.notes.push(format!(
                    "{} {} at depth {} has no limit: it was faster than the hardware alone, because of a cache or of other load.",
                    row.work,
                    text::size(row.block_len),
                    row.depth
                ));
            }
        }
        Ok(())
    }

    /// Runs a load for `1/share` of the whole time on the first `span` bytes of an image.
    async fn row(
        &mut self,
        image: &Image<Pool>,
        span: u64,
        (work, block_len, depth): (Work, u64, u16),
        share: u32,
        report: &mut Report,
    ) -> anyhow::Result<Row> {
        let name = crate::name(work);
        self.bar.set_message(format!("{name} {}, depth {depth}", text::size(block_len)));
        let duration = self.duration / share;
        let load = Load { work, block_len, depth, span, seed: now_ms(), ops_max: u64::MAX, duration };
        let before = self.machines.usage().await?;
        let measured = workers::run(image, load, Arc::new(Progress::default())).await?;
        let usage = self.machines.usage().await?.since(&before);
        let (ops, seconds) = (measured.ops(), measured.elapsed.as_secs_f64());
        // An operation on the image is one operation on an object, since block sizes divide the object size.
        // The load that fills the image also marks each object in the object map.
        let marks =
            if work == Work::Write { span.min(ops * block_len).div_ceil(1 << ORDER_DEFAULT) } else { 0 };
        let others = usage.ops.saturating_sub(ops + marks);
        if others > ops / OTHERS_SHARE + 10 && share == ROW_SHARE {
            report.notes.push(format!(
                "During {name} {} at depth {depth}, other clients did {:.0} operations/s. The CPU time includes theirs.",
                text::size(block_len),
                others as f64 / seconds,
            ));
        }
        Ok(Row {
            work: name.to_owned(),
            block_len,
            depth,
            ops,
            elapsed_ms: seconds * 1e3,
            ops_per_s: ops as f64 / seconds,
            bytes_per_s: (ops * block_len) as f64 / seconds,
            latency: measured.latency(),
            osds_cpu_us: usage.osds_cpu_us as f64 / ops.max(1) as f64,
            client_cpu_us: usage.client_cpu_us as f64 / ops.max(1) as f64,
            busy: usage.busy(),
            hardware: None,
        })
    }

    /// The OSD with the most PGs of the pool.
    async fn busiest_osd(&self) -> anyhow::Result<OsdId> {
        let pgs = pools::pgs_by_osd(&*self.pool.client().refresh().await?, self.pool.id())?;
        Ok(pgs.into_iter().max_by_key(|(_, pgs)| *pgs).context("no OSD of the pool is up")?.0)
    }

    async fn catch_up(&mut self, report: &mut Report) -> anyhow::Result<()> {
        self.bar.set_message("recovery");
        let Run { pool, image, span, .. } = *self;
        recovery::check(&pool.client().mon().health().await?, &*pool.client().refresh().await?)?;
        let fails = Some(self.busiest_osd().await?);
        self.may_have_no_up = true;
        let scenario = Scenario { pool, image, span, fails, rebuilds: false, has_client: true };
        report.recovery = recovery::measure(scenario, &mut self.machines).await?.recovery();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::OsdStat;

    #[test]
    fn the_image_takes_a_quarter_of_the_free_space_at_most() {
        let mut digest = Digest::default();
        let osds: Vec<OsdId> = (0..3).map(OsdId).collect();
        for osd in &osds {
            digest
                .osds
                .insert(*osd, OsdStat { total_bytes: 3 << 30, used_bytes: 1 << 30, ..OsdStat::default() });
        }
        let size = |asked, copies| image_size(asked, &digest, &osds, copies);
        assert_eq!(size(None, 3).unwrap(), 512 << 20);
        assert_eq!(size(None, 1).unwrap(), 1 << 30);
        assert_eq!(size(Some(64 << 20), 3).unwrap(), 64 << 20);
        for asked in [1 << 20, 1 << 30] {
            assert!(size(Some(asked), 3).unwrap_err().to_string().contains("to 512 MiB (a quarter"));
        }
        digest.osds.clear();
        assert!(image_size(None, &digest, &osds, 3).is_err());
    }
}
