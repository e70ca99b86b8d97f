//! `cairn bench cluster`: measures whether a cluster is as fast as its disks and network allow, and what
//! takes the time if it is not.

mod hardware;
mod machines;
mod recovered;
mod recovery;
mod report;
mod svg;

pub use recovered::print_recovered;

use anyhow::{Context as _, bail};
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
use hardware::Hardware;
use machines::{Machines, Network};
use recovery::Target;
use report::{Report, Row};
use std::io::Write;
use std::path::PathBuf;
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
    /// Pool to use [default: the only one]
    pool: Option<String>,
    /// Total time for all measurements except --recovery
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
}

/// Runs the benchmark. Returns its report as text and as a document.
pub fn run(options: &ClientOptions, args: &Args) -> anyhow::Result<(String, impl serde::Serialize + use<>)> {
    if args.duration < TIME_MIN {
        bail!("--duration {:?} is too short: it must be at least {TIME_MIN:?}", args.duration);
    }
    // Find out whether the file can be written before the measurement, which takes a minute.
    let picture = args.svg.as_deref().map(NewFile::create).transpose()?;
    let report = block_on(measure(options, args))?;
    if let Some(picture) = picture {
        picture.file().write_all(svg::draw(&report).as_bytes())?;
        picture.publish(Existing::Replace)?;
    }
    Ok((report.as_text(), report))
}

async fn measure(options: &ClientOptions, args: &Args) -> anyhow::Result<Report> {
    let client = Client::connect(options).await?;
    let map = client.refresh().await?;
    let pool = pool(&client, &map, args.pool.as_deref()).await?;
    let (health, digest) = state(&client).await?;
    if args.recovery {
        recovery::check(&health, &map)?;
    }
    let osds: Vec<OsdId> =
        map.osds.iter().filter(|(_, info)| info.up && info.is_in()).map(|(osd, _)| *osd).collect();
    let (_, info) = map.pool_by_name(pool.pool_name()).context("the pool has just been removed")?;
    let image_bytes = image_size(args.image_size, &digest, &osds, info.size)?;
    let mut report = Report {
        version: env!("CARGO_PKG_VERSION"),
        time: Timestamp(now_ms()),
        fsid: map.fsid,
        health: health.status.to_string(),
        pool: report::Pool {
            name: info.name.clone(),
            size: info.size,
            min_size: info.min_size,
            pg_num: info.pg_num,
            osds: osds.len(),
            image_bytes,
        },
        rows: Vec::new(),
        disks: Vec::new(),
        network: Vec::new(),
        recovery: None,
        notes: Vec::new(),
    };
    if !health.checks.is_empty() {
        report.notes.push(format!("The cluster was {} during the measurement.", health.status));
    }
    let machines = Machines::connect(options, &osds).await?;
    let image = image::begin(&pool, IMAGE, CreateOptions { size: image_bytes, order: ORDER_DEFAULT }).await;
    let image =
        image.with_context(|| format!("cannot create the temporary image {}/{IMAGE}", pool.pool_name()))?;
    let bar = bar("measuring", "ms");
    bar.set_length(args.duration.as_millis() as u64);
    let run = Run {
        client: &client,
        image: &image,
        machines,
        duration: args.duration,
        span: image_bytes,
        bar: &bar,
    };
    let measured = unless_asked_to(run.all(args.recovery, &mut report)).await;
    bar.set_message("removing the image");
    let cleaned = if args.recovery { recovery::clean_up(&client).await } else { Ok(()) };
    if let (Err(_), Err(error)) = (&measured, &cleaned) {
        // Only the first error is returned, but this one tells the user what is left to do.
        eprintln!("cairn: {error:#}");
    }
    let removed = async {
        image.close().await?;
        image::remove(&pool, IMAGE, |_, _| {}).await
    };
    let removed = removed.await;
    bar.finish_and_clear();
    if let Err(error) = &removed {
        let name = pool.pool_name();
        eprintln!(
            "cairn: cannot remove the temporary image ({error}); remove it with `cairn image rm {name}/{IMAGE}`"
        );
    }
    measured?;
    cleaned?;
    removed?;
    Ok(report)
}

/// The pool with this name, or the only pool if no name is given.
async fn pool(client: &Client, map: &OsdMap, name: Option<&str>) -> anyhow::Result<Pool> {
    let names: Vec<&str> = map.pools.values().map(|pool| &*pool.name).collect();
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
    client: &'a Client,
    image: &'a Image<Pool>,
    machines: Machines,
    duration: Duration,
    /// Bytes at the start of the image that have been written.
    span: u64,
    bar: &'a progress::Progress,
}

impl Run<'_> {
    async fn all(mut self, with_recovery: bool, report: &mut Report) -> anyhow::Result<()> {
        let (bar, since) = (self.bar, Instant::now());
        let measuring = self.measure(with_recovery, report);
        let mut measuring = std::pin::pin!(measuring);
        let mut tick = interval(TICK);
        loop {
            tokio::select! {
                measured = &mut measuring => return measured,
                _ = tick.tick() => bar.set_position(since.elapsed().as_millis() as u64),
            }
        }
    }

    async fn measure(&mut self, with_recovery: bool, report: &mut Report) -> anyhow::Result<()> {
        // Write the image first, since the other rows read from it.
        let (fill, others) = (ROWS[4], [0, 1, 2, 3, 5].map(|at| ROWS[at]));
        let filled = self.row(fill, report).await?;
        self.span = self.span.min(filled.ops * LARGE);
        self.bar.set_message("disks and network");
        let time = self.duration / MACHINES_SHARE;
        let (disks, errors) = self.machines.disks(time).await;
        report.notes.extend(errors.iter().map(|error| format!("A disk was not measured: {error}.")));
        let Network { to_osds, to_all_bytes_per_s, between } = self.machines.network(time).await?;
        let mut rows = Vec::new();
        for row in others {
            rows.push(self.row(row, report).await?);
        }
        rows.insert(4, filled);
        report.network = [&to_osds[..], &between].concat();
        let (copies, osds) = (report.pool.size, report.pool.osds);
        let hardware = Hardware { copies, osds, disks, to_osds, to_all_bytes_per_s, between };
        for (row, (work, block_len, depth)) in rows.iter_mut().zip(ROWS) {
            row.hardware = hardware.bound(matches!(work, Work::Write | Work::RandomWrite), block_len, depth);
        }
        (report.rows, report.disks) = (rows, hardware.disks);
        if with_recovery {
            self.bar.set_message("recovery");
            report.recovery = Some(self.recovery().await?);
        }
        Ok(())
    }

    async fn row(
        &mut self,
        (work, block_len, depth): (Work, u64, u16),
        report: &mut Report,
    ) -> anyhow::Result<Row> {
        let name = crate::name(work);
        self.bar.set_message(format!("{name} {}, depth {depth}", text::size(block_len)));
        let duration = self.duration / ROW_SHARE;
        let load =
            Load { work, block_len, depth, span: self.span, seed: now_ms(), ops_max: u64::MAX, duration };
        let before = self.machines.usage().await?;
        let measured = workers::run(self.image, load, Arc::new(Progress::default())).await?;
        let usage = self.machines.usage().await?.since(&before);
        let (ops, seconds) = (measured.ops(), measured.elapsed.as_secs_f64());
        // An operation on the image is one operation on an object, since block sizes divide the object size.
        // The load that fills the image also marks each object in the object map.
        let marks =
            if work == Work::Write { self.span.min(ops * block_len).div_ceil(1 << ORDER_DEFAULT) } else { 0 };
        let others = usage.ops.saturating_sub(ops + marks);
        if others > ops / OTHERS_SHARE + 10 {
            report.notes.push(format!(
                "During {name} {} at depth {depth}, other clients did {:.0} operations/s. The CPU time includes theirs.",
                text::size(block_len),
                others as f64 / seconds,
            ));
        }
        Ok(Row {
            work: name,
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

    /// Measures the recovery of the OSD that has the most groups.
    async fn recovery(&mut self) -> anyhow::Result<report::Recovery> {
        let (health, digest) = state(self.client).await?;
        let map = self.client.refresh().await?;
        recovery::check(&health, &map)?;
        let up = digest.osds.iter().filter(|(osd, _)| map.is_up(**osd));
        let (osd, _) = up.max_by_key(|(_, stat)| stat.pgs).context("no OSD has reported")?;
        let Run { client, image, span, .. } = *self;
        let target = Target { client, image, span, object_len: 1 << ORDER_DEFAULT, osd: *osd };
        recovery::measure(&target, &mut self.machines).await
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
