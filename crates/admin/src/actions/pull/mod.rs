//! Copies images from a running Ceph cluster.

mod rbd;
mod transfer;

use super::prelude::*;
use crate::sentence;
use cairn_client::image;
use rbd::{Info, Rbd, Spec};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use transfer::Transfer;

pub(crate) use transfer::SUFFIX;

/// A round that takes no longer is good enough.
const SHORT_ROUND: Duration = Duration::from_secs(3);
/// Most rounds for one image in a row.
const ROUNDS_MAX: usize = 10;
/// With `--wait`: the time between two looks at the writers, and between two rounds.
const WAIT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// What has become of an image.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct PulledImage {
    /// Its name in Ceph.
    source: String,
    /// Its name here. That of a copy that is not finished ends with `.pulling`.
    name: String,
    /// `finished`, `waiting` or `removed`.
    state: &'static str,
    /// The address of a client that has the source open.
    writer: Option<String>,
    /// How long the last diff took, or will probably take.
    pause_ms: Option<u64>,
}

outputs! {
    /// The images that were worked on.
    Pulled { images: Vec<PulledImage> }
}

/// Copy images from a running Ceph cluster, with their snapshots, clones and metadata
///
/// It runs the installed `rbd`, and takes temporary snapshots in Ceph. A copy has the name NAME.pulling until its source
/// has no writer. Repeat the command to copy what has changed, and after an interruption.
#[derive(clap::Args)]
pub struct Pull {
    /// In Ceph: a POOL with its namespaces, a POOL/NAMESPACE/, or an image; parents of clones come along
    #[arg(value_name = "SOURCE", required = true, value_parser = parse_source)]
    sources: Vec<Source>,
    /// Pool for the copies [default: those with the same names as in Ceph]
    #[arg(long, value_name = "POOL")]
    to: Option<String>,
    /// Configuration of the Ceph cluster [default: that of rbd]
    #[arg(long, value_name = "FILE")]
    ceph_conf: Option<PathBuf>,
    /// Name of the Ceph client, without client. [default: admin]
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// File with its key [default: that of the configuration]
    #[arg(long, value_name = "FILE")]
    keyring: Option<PathBuf>,
    /// Go on until each source has lost its writer
    #[arg(long)]
    wait: bool,
    /// Finish no copy, since stopped guests may still be started in Ceph
    #[arg(long, conflicts_with = "wait")]
    no_finish: bool,
    /// Read all snapshots and the content again on both sides, and compare them
    #[arg(long)]
    verify: bool,
    /// Remove the copies that are not finished, and the temporary snapshots in Ceph
    #[arg(long, conflicts_with_all = ["wait", "no_finish", "verify"])]
    abort: bool,
}

#[derive(Clone)]
enum Source {
    Pool(String),
    Namespace(String, String),
    Image(Spec),
}

impl Source {
    fn pool(&self) -> &str {
        match self {
            Source::Pool(pool) | Source::Namespace(pool, _) | Source::Image(Spec { pool, .. }) => pool,
        }
    }

    fn has(&self, image: &Spec) -> bool {
        match self {
            Source::Pool(pool) => *pool == image.pool,
            Source::Namespace(pool, namespace) => (pool, namespace) == (&image.pool, &image.namespace),
            Source::Image(spec) => spec == image,
        }
    }
}

fn parse_source(text: &str) -> Result<Source, &'static str> {
    let wrong = "must be POOL, POOL/NAMESPACE/, POOL/IMAGE or POOL/NAMESPACE/IMAGE, without a snapshot";
    let image = |pool: &str, namespace: &str, image: &str| {
        Source::Image(Spec { pool: pool.into(), namespace: namespace.into(), image: image.into() })
    };
    match text.split('/').collect::<Vec<_>>()[..] {
        ["", ..] | [_, "", _] => Err(wrong),
        _ if text.contains('@') => Err(wrong),
        [pool] | [pool, ""] => Ok(Source::Pool(pool.into())),
        [pool, name] => Ok(image(pool, "", name)),
        [pool, namespace, ""] => Ok(Source::Namespace(pool.into(), namespace.into())),
        [pool, namespace, name] => Ok(image(pool, namespace, name)),
        _ => Err(wrong),
    }
}

struct Job<'a> {
    transfer: Transfer<'a>,
    /// Whether it is only pulled as the parent of another.
    is_implied: bool,
    writer: Option<String>,
    pause: Option<Duration>,
    round_at: Option<Instant>,
}

impl Pull {
    fn rbd(&self) -> anyhow::Result<Rbd> {
        let mut options = Vec::new();
        for (option, file) in [("--conf", &self.ceph_conf), ("--keyring", &self.keyring)] {
            let Some(file) = file else { continue };
            // `rbd` would go on with its defaults, which may lead to another cluster.
            std::fs::File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
            options.extend([option.into(), file.into()]);
        }
        options.extend(self.id.iter().map(|id| format!("--id={}", id.trim_start_matches("client.")).into()));
        Ok(Rbd(options))
    }

    async fn chosen(&self, admin: &Admin, rbd: &Rbd) -> anyhow::Result<BTreeSet<Spec>> {
        let mut all = BTreeSet::new();
        for source in &self.sources {
            let (pool, namespaces) = match source {
                Source::Image(image) => {
                    all.insert(image.clone());
                    continue;
                }
                Source::Namespace(pool, namespace) => (pool, vec![namespace.clone()]),
                Source::Pool(pool) => (pool, [vec![String::new()], rbd.namespaces(pool).await?].concat()),
            };
            for namespace in &namespaces {
                all.extend(rbd.images(pool, namespace).await?);
                if !self.abort {
                    image::add_namespace(&self.pool_for(admin, pool).await?, namespace).await?;
                }
            }
        }
        Ok(all)
    }

    async fn pool_for(&self, admin: &Admin, source: &str) -> anyhow::Result<cairn_client::Pool> {
        let pool = admin.pool(self.to.as_deref().unwrap_or(source)).await;
        pool.with_context(|| {
            format!("Ceph's pool {source} has no place: create a pool, or name one with --to")
        })
    }

    /// The images with their ancestors, parents first.
    async fn plan<'a>(
        &self,
        admin: &Admin,
        rbd: &'a Rbd,
        failures: &mut Failures,
    ) -> anyhow::Result<Vec<Job<'a>>> {
        let chosen = self.chosen(admin, rbd).await.context("cannot list the images in Ceph")?;
        let (mut jobs, mut seen, mut names) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        let bar = progress::bar("reading the images in Ceph", "images");
        bar.set_length(chosen.len() as u64);
        for image in &chosen {
            let (mut line, mut next) = (Vec::<(Spec, Info)>::new(), Some(image.clone()));
            while let Some(spec) = next.take().filter(|spec| seen.insert(spec.clone())) {
                match rbd.info(&spec).await {
                    Ok(info) => {
                        next = info.parent.clone().filter(|parent| !parent.trash).map(|parent| parent.spec);
                        line.push((spec, info));
                    }
                    Err(error) => failures.push((spec, error)),
                }
            }
            for (spec, info) in line.into_iter().rev() {
                let pool = self.pool_for(admin, &spec.pool).await?;
                let pool = image::add_namespace(&pool, &spec.namespace).await?;
                let transfer = Transfer::find(rbd, spec.clone(), info, pool).await?;
                if let Some(other) = names.insert(
                    (
                        self.to.clone().unwrap_or(spec.pool.clone()),
                        spec.namespace.clone(),
                        spec.image.clone(),
                    ),
                    spec.clone(),
                ) {
                    bail!("{other} and {spec} would get the same name: pull them to different pools");
                }
                let is_implied = !chosen.contains(&spec);
                jobs.push(Job { transfer, is_implied, writer: None, pause: None, round_at: None });
            }
            bar.inc(1);
        }
        Ok(jobs)
    }

    /// Brings one copy as far as it can get now. `earlier` has its parent.
    async fn advance(&self, rbd: &Rbd, job: &mut Job<'_>, earlier: &[Job<'_>]) -> anyhow::Result<()> {
        let transfer = &mut job.transfer;
        if transfer.is_finished() {
            if job.is_implied {
                return transfer.remove_temporary(None).await;
            }
            transfer.check_source_rests().await?;
            return if self.verify { transfer.verify(None).await } else { Ok(()) };
        }
        transfer.check_name_is_free().await?;
        anyhow::ensure!(
            transfer.info.migration.is_none(),
            "it is being migrated: `rbd migration commit` ends that"
        );
        let mut parent = None;
        if let Some(link) = transfer.info.parent.as_ref().filter(|link| !link.trash) {
            let above = earlier.iter().find(|it| it.transfer.source == link.spec);
            let above = above.with_context(|| format!("its parent {} has failed", link.spec))?;
            parent = above.transfer.snapshot_here(&link.snapshot).await?;
        }
        if job.round_at.is_none() {
            note_losses(transfer, parent.is_some());
        }
        let mut before = Duration::MAX;
        for _ in 0..ROUNDS_MAX {
            let began = Instant::now();
            job.writer = rbd.writer(&transfer.source).await?;
            let last = transfer.catch_up(parent.as_ref()).await?;
            let (took, may_finish) = (began.elapsed(), job.writer.is_none() && !self.no_finish);
            let is_last = may_finish || took <= SHORT_ROUND || took > before / 5 * 4;
            if self.verify && (may_finish || is_last && !self.wait) {
                transfer.verify(Some(&last)).await?;
            }
            let is_finished = may_finish && transfer.finish(&last).await?;
            (job.pause, job.round_at, before) =
                (Some(if is_finished { began.elapsed() } else { took }), Some(Instant::now()), took);
            if is_finished {
                return transfer.check_source_rests().await;
            }
            if is_last && !may_finish {
                break;
            }
        }
        Ok(())
    }

    async fn pull<'a>(&self, rbd: &Rbd, mut jobs: Vec<Job<'a>>, failures: &mut Failures) -> Vec<Job<'a>> {
        let mut is_first = true;
        while is_first || self.wait && jobs.iter().any(|job| !job.transfer.is_finished() && !job.is_implied) {
            let mut passed = Vec::new();
            for mut job in jobs {
                let is_due = is_first
                    || !job.transfer.is_finished()
                        && (job.round_at.is_none_or(|at| at.elapsed() >= WAIT.1)
                            || !matches!(rbd.writer(&job.transfer.source).await, Ok(Some(_))));
                let outcome = if is_due { self.advance(rbd, &mut job, &passed).await } else { Ok(()) };
                match outcome {
                    Ok(()) if is_due && self.wait && (is_first || job.transfer.is_finished()) => {
                        progress::show(&job.describe());
                        passed.push(job);
                    }
                    Ok(()) => passed.push(job),
                    Err(error) => failures.push((job.transfer.source, error)),
                }
            }
            (jobs, is_first) = (passed, false);
            if self.wait && jobs.iter().any(|job| !job.transfer.is_finished()) {
                sleep(WAIT.0).await;
            }
        }
        jobs
    }

    async fn give_up(&self, admin: &Admin, jobs: Vec<Job<'_>>, mut failures: Failures) -> Outcome<Self> {
        let mut images = Vec::new();
        let mut removed = |source: &Spec, name| {
            images.push(PulledImage {
                source: source.to_string(),
                name,
                state: "removed",
                writer: None,
                pause_ms: None,
            });
        };
        for Job { mut transfer, .. } in jobs.into_iter().rev().filter(|job| !job.is_implied) {
            let name = transfer.full_name();
            match transfer.abort().await {
                Ok(true) => removed(&transfer.source, name),
                Ok(false) => {}
                Err(error) => failures.push((transfer.source, error)),
            }
        }
        // Ceph no longer lists the sources of what is left.
        for source in &self.sources {
            for pool in image::namespaces(&self.pool_for(admin, source.pool()).await?).await? {
                for orphan in
                    Transfer::unfinished(&pool).await?.into_iter().filter(|it| source.has(&it.source))
                {
                    failures.retain(|(spec, _)| *spec != orphan.source);
                    match orphan.remove().await {
                        Ok(()) => removed(&orphan.source, orphan.full_name()),
                        Err(error) => failures.push((orphan.source, error)),
                    }
                }
            }
        }
        report("give up", &failures)?;
        let text = match images.len() {
            0 => "No copy was unfinished, and Ceph has no snapshot of a pull.".to_owned(),
            count => format!(
                "Removed the unfinished copies of {}, and their snapshots in Ceph.",
                text::counted(count as u64, "image")
            ),
        };
        done(text, Pulled { images })
    }
}

type Failures = Vec<(Spec, anyhow::Error)>;

fn report(verb: &str, failures: &Failures) -> anyhow::Result<()> {
    let mut lines =
        failures.iter().map(|(source, error)| format!("cannot {verb} {source}: {}", sentence(error)));
    let Some(first) = lines.next() else { return Ok(()) };
    lines.for_each(|line| progress::note(&line));
    bail!(first)
}

fn note_losses(transfer: &Transfer<'_>, has_parent: bool) {
    let Transfer { source, info, .. } = transfer;
    if info.parent.is_some() && !has_parent {
        progress::note(&format!(
            "{source} becomes a full copy: its parent's snapshot is in Ceph's trash, or was not pulled"
        ));
    }
    if let Some(group) = &info.group {
        progress::note(&format!("{source} leaves its group {group}, and the group's snapshots stay behind"));
    }
    if !info.features.iter().any(|feature| feature == "exclusive-lock") {
        progress::note(&format!(
            "{source} gets the feature exclusive-lock; `rbd feature disable` removes it"
        ));
    }
}

impl Job<'_> {
    fn describe(&self) -> String {
        let (source, name) = (&self.transfer.source, self.transfer.full_name());
        let pause = self.pause.map(|pause| format!("{:.1} s", pause.as_secs_f64()));
        match (self.transfer.is_finished(), pause, &self.writer) {
            (true, Some(pause), _) => format!("{source} is finished as {name}. The last diff took {pause}."),
            (true, None, _) => format!("{source} was finished before, as {name}."),
            (false, pause, writer) => {
                let writer = writer
                    .as_ref()
                    .map(|address| format!(", and is in use by {address}"))
                    .unwrap_or_default();
                format!(
                    "{source} is copied{writer}. Expect a pause of {} for its last diff.",
                    pause.unwrap_or_default()
                )
            }
        }
    }
}

impl Action for Pull {
    const COMMAND: &str = "image pull";
    const RIGHT: &str = POOLS;
    const NO_ROUTE: Option<&str> = Some("it reads files of this machine");
    const IS_LONG: bool = true;
    type Output = Pulled;

    fn check(&self) -> anyhow::Result<()> {
        match &self.to {
            Some(to) if to.contains('/') => Err(invalid("--to must be a pool: images keep their namespaces")),
            _ => Ok(()),
        }
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (rbd, mut failures) = (self.rbd()?, Vec::new());
        let jobs = admin.interruptible(Box::pin(self.plan(admin, &rbd, &mut failures))).await?;
        if self.abort {
            return self.give_up(admin, jobs, failures).await;
        }
        let pulled = async { anyhow::Ok(self.pull(&rbd, jobs, &mut failures).await) };
        let jobs = admin
            .interruptible(Box::pin(pulled))
            .await
            .context("repeat the command to go on, or add --abort")?;
        let mut lines: Vec<_> =
            jobs.iter().filter(|job| !self.wait || !job.transfer.is_finished()).map(Job::describe).collect();
        if !failures.is_empty() {
            lines.iter().for_each(|line| progress::show(line));
        }
        report("pull", &failures)?;
        let finished = jobs.iter().filter(|job| job.transfer.is_finished()).count();
        let verified = if self.verify { " All copies are verified." } else { "" };
        let advice = if finished < jobs.len() {
            " To finish the others, stop their guests and pull again."
        } else {
            ""
        };
        let all = text::counted(jobs.len() as u64, "image");
        lines.push(format!("Finished {finished} of {all}.{verified}{advice}"));
        let image = |job: Job<'_>| PulledImage {
            source: job.transfer.source.to_string(),
            name: job.transfer.full_name(),
            state: if job.transfer.is_finished() { "finished" } else { "waiting" },
            writer: job.writer,
            pause_ms: job.pause.map(text::millis),
        };
        done(lines.join("\n"), Pulled { images: jobs.into_iter().map(image).collect() })
    }
}
