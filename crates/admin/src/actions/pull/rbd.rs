//! A Ceph cluster, as the installed `rbd` shows it.

use anyhow::{Context as _, bail};
use cairn_client::image::Metadata;
use cairn_vm::program::ProgramError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::process::{Output, Stdio};
use tokio::io::BufReader;
use tokio::process::{Child, ChildStdout, Command};

/// Without the first three, `rbd` waits for ever.
const OPTIONS: [&str; 5] = [
    "--client_mount_timeout=20",
    "--rados_mon_op_timeout=60",
    "--rados_osd_op_timeout=120",
    "--rbd_concurrent_management_ops=16",
    // Else reading changes the header, which then looks used.
    "--rbd_atime_update_interval=0",
];
const BUFFER_LEN: usize = 1 << 20;

/// The place of an image in Ceph.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Spec {
    pub pool: String,
    #[serde(rename = "pool_namespace", default)]
    pub namespace: String,
    pub image: String,
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}/{}", self.pool, self.namespace, self.image)
    }
}

#[derive(Clone, Deserialize)]
pub struct Info {
    pub id: String,
    pub size: u64,
    pub order: u8,
    pub features: Vec<String>,
    pub create_timestamp: Option<String>,
    pub modify_timestamp: Option<String>,
    pub parent: Option<Parent>,
    pub group: Option<String>,
    pub migration: Option<serde::de::IgnoredAny>,
}

#[derive(Clone, Deserialize)]
pub struct Parent {
    #[serde(flatten)]
    pub spec: Spec,
    pub snapshot: String,
    #[serde(default)]
    pub trash: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snap {
    pub id: u64,
    pub name: String,
    pub size: u64,
    protected: String,
}

impl Snap {
    pub fn is_protected(&self) -> bool {
        self.protected == "true"
    }
}

/// The options that lead to the cluster.
pub struct Rbd(pub Vec<OsString>);

/// A running `rbd export-diff`.
pub struct Export {
    pub diff: BufReader<ChildStdout>,
    child: Child,
}

fn checked(output: Output) -> anyhow::Result<Vec<u8>> {
    if output.status.success() {
        return Ok(output.stdout);
    }
    // The lines of its log begin with the time.
    let said = String::from_utf8_lossy(&output.stderr);
    let (logged, own): (Vec<_>, Vec<_>) =
        said.lines().partition(|line| line.starts_with(|c: char| c.is_ascii_digit()));
    let cause = logged.last().map(|line| line.splitn(4, ' ').last().unwrap_or(line));
    match cause.into_iter().chain(own).collect::<Vec<_>>().join("; ") {
        said if said.is_empty() => bail!("rbd has ended with {}", output.status),
        said => bail!("{:.600}", said.replace(char::is_control, " ")),
    }
}

impl Export {
    /// Passes on what became of its diff, unless `rbd` has a better explanation.
    pub async fn end<T>(self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        let Export { mut diff, mut child } = self;
        let has_ended = tokio::io::AsyncBufReadExt::fill_buf(&mut diff).await.is_ok_and(<[u8]>::is_empty);
        if !has_ended {
            child.kill().await?;
            return outcome;
        }
        checked(child.wait_with_output().await?).and(outcome)
    }
}

impl Rbd {
    /// Names go into options, so none is taken for one.
    fn start(&self, program: &'static str, words: &[&str], at: &Spec) -> anyhow::Result<Child> {
        let place = [("pool", &at.pool), ("namespace", &at.namespace), ("image", &at.image)];
        let place = place.into_iter().filter(|(_, name)| !name.is_empty());
        let mut command = Command::new(program);
        command
            .args(&self.0)
            .args(OPTIONS)
            .args(words)
            .args(place.map(|(option, name)| format!("--{option}={name}")));
        // Its times are compared between runs.
        command
            .env("TZ", "UTC")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        Ok(command.spawn().map_err(|error| ProgramError::from_start(program, "ceph-common", error))?)
    }

    async fn run(&self, words: &[&str], at: &Spec) -> anyhow::Result<Vec<u8>> {
        checked(self.start("rbd", words, at)?.wait_with_output().await?)
    }

    async fn read<T: DeserializeOwned>(&self, words: &[&str], at: &Spec) -> anyhow::Result<T> {
        let json = self.run(&[words, &["--format=json"]].concat(), at).await?;
        // It prints nothing for an image without metadata.
        let json = if json.trim_ascii().is_empty() { &b"{}"[..] } else { &json };
        serde_json::from_slice(json)
            .with_context(|| format!("`rbd {}` has an unknown answer", words.join(" ")))
    }

    pub async fn namespaces(&self, pool: &str) -> anyhow::Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Namespace {
            name: String,
        }
        let pool = Spec { pool: pool.to_owned(), namespace: String::new(), image: String::new() };
        let all: Vec<Namespace> = self.read(&["namespace", "ls"], &pool).await?;
        Ok(all.into_iter().map(|it| it.name).collect())
    }

    pub async fn images(&self, pool: &str, namespace: &str) -> anyhow::Result<Vec<Spec>> {
        let place = Spec { pool: pool.to_owned(), namespace: namespace.to_owned(), image: String::new() };
        let names: Vec<String> = self.read(&["ls"], &place).await?;
        Ok(names.into_iter().map(|image| Spec { image, ..place.clone() }).collect())
    }

    pub async fn info(&self, image: &Spec) -> anyhow::Result<Info> {
        self.read(&["info"], image).await
    }

    /// The snapshots of users, oldest first.
    pub async fn snapshots(&self, image: &Spec) -> anyhow::Result<Vec<Snap>> {
        let mut all: Vec<Snap> = self.read(&["snap", "ls"], image).await?;
        all.sort_by_key(|snap| snap.id);
        Ok(all)
    }

    pub async fn metadata(&self, image: &Spec) -> anyhow::Result<Metadata> {
        let all: BTreeMap<String, String> = self.read(&["image-meta", "list"], image).await?;
        Ok(all.into_iter().map(|(key, value)| (key, value.into_bytes())).collect())
    }

    /// The address of a client that has the image open for writing.
    pub async fn writer(&self, image: &Spec) -> anyhow::Result<Option<String>> {
        #[derive(Deserialize)]
        struct Watcher {
            address: String,
        }
        #[derive(Deserialize)]
        struct Status {
            watchers: Vec<Watcher>,
        }
        let status: Status = self.read(&["status"], image).await?;
        Ok(status.watchers.into_iter().next().map(|watcher| watcher.address))
    }

    pub async fn has_clones(&self, image: &Spec) -> anyhow::Result<bool> {
        let clones: Vec<serde::de::IgnoredAny> = self.read(&["children", "--all"], image).await?;
        Ok(!clones.is_empty())
    }

    /// When the header last changed, as it does whenever a client opens the image for writing. RBD's own time of
    /// modification moves only once a minute, and not for a rollback.
    pub async fn header_time(&self, image: &Spec, info: &Info) -> anyhow::Result<String> {
        let (header, place) =
            (format!("rbd_header.{}", info.id), Spec { image: String::new(), ..image.clone() });
        let line = checked(self.start("rados", &["stat2", &header], &place)?.wait_with_output().await?)?;
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    pub async fn has_changed_since(&self, image: &Spec, snap: &Snap) -> anyhow::Result<bool> {
        let words = ["diff", "--whole-object", &format!("--from-snap={}", snap.name)];
        let changes: Vec<serde::de::IgnoredAny> = self.read(&words, image).await?;
        Ok(!changes.is_empty() || self.info(image).await?.size != snap.size)
    }

    pub async fn create_snapshot(&self, image: &Spec, name: &str) -> anyhow::Result<()> {
        self.run(&["snap", "create", &format!("--snap={name}")], image).await.map(drop)
    }

    pub async fn remove_snapshot(&self, image: &Spec, name: &str) -> anyhow::Result<()> {
        self.run(&["snap", "rm", "--no-progress", &format!("--snap={name}")], image).await.map(drop)
    }

    /// Without `to`, the diff ends with the image's present content.
    pub fn export(&self, image: &Spec, from: Option<&str>, to: Option<&str>) -> anyhow::Result<Export> {
        let ends = [from.map(|from| format!("--from-snap={from}")), to.map(|to| format!("--snap={to}"))];
        let mut words = vec!["export-diff", "--no-progress", "--path=-"];
        words.extend(ends.iter().flatten().map(String::as_str));
        let mut child = self.start("rbd", &words, image)?;
        let diff = BufReader::with_capacity(BUFFER_LEN, child.stdout.take().context("rbd has no output")?);
        Ok(Export { diff, child })
    }
}
