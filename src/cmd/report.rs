//! `cairn report`: an archive for whoever helps with a fault.

use super::session::{Session, block_on, conf, now_ms, options_of};
use super::{Context, new_file, print_line};
use cairn_admin::host::{self, Files};
use cairn_admin::queries::{cluster, load, nodes};
use cairn_admin::query::{Query, Reader};
use cairn_admin::sentence;
use cairn_conf::{ClientConf, Layout};
use cairn_mon_client::MonClient;
use cairn_types::{EntityKind, SocketAddrs, Timestamp};
use futures_util::StreamExt as _;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Longest wait for the monitors, and for one part of the cluster's state.
const MONITORS_TIMEOUT: Duration = Duration::from_secs(5);
const PART_TIMEOUT: Duration = Duration::from_secs(20);
const MACHINES_AT_A_TIME: usize = 8;

/// Collect logs, maps, health and hardware of all machines in one archive
///
/// It has no keys, passwords or data of guests, but it has names and addresses. On a machine of the cluster, it also
/// works without a quorum.
#[derive(clap::Args)]
pub struct Args {
    /// File to write [default: cairn-report-TIME.tar.gz]
    file: Option<PathBuf>,
}

#[derive(Default)]
struct Report {
    files: Files,
    /// What could not be collected, and why.
    missing: Vec<String>,
}

impl Report {
    async fn add(&mut self, name: &str, text: impl Future<Output = anyhow::Result<String>>) {
        match tokio::time::timeout(PART_TIMEOUT, Box::pin(text)).await {
            Ok(Ok(text)) => drop(self.files.insert(format!("cluster/{name}"), text)),
            Ok(Err(error)) => self.missing.push(format!("cluster/{name}: {}", sentence(&error))),
            Err(_) => self.missing.push(format!("cluster/{name}: no answer in time")),
        }
    }

    async fn query(&mut self, reader: &Reader, name: &str, query: impl Query) {
        let json = async { Ok(serde_json::to_string_pretty(&query.read(reader).await?)? + "\n") };
        self.add(&format!("{name}.json"), json).await;
    }

    /// Only what is listed here gets into the archive. None of it has a secret.
    async fn add_cluster(&mut self, session: &Session, reader: &Reader) {
        let mon = &reader.mon;
        let events = async { load::ListEvents::default().read(reader).await };
        self.add("log.txt", async { Ok(events.await?.iter().map(|event| format!("{event}\n")).collect()) })
            .await;
        self.query(reader, "status", cluster::ShowStatus {}).await;
        self.query(reader, "df", cluster::ShowSpace {}).await;
        self.query(reader, "pools", cluster::ListPools {}).await;
        self.query(reader, "osds", cluster::ShowOsds {}).await;
        self.query(reader, "crush", cluster::ShowCrush {}).await;
        self.query(reader, "nodes", nodes::ListNodes {}).await;
        self.query(reader, "load", load::ShowLoad { pool: None }).await;
        self.query(reader, "slow-ops", load::ListSlowOps { osd: None, since_ms: Some(0) }).await;
        self.add("versions.txt", async { Ok(super::versions::read(session).await?.text()) }).await;
        self.add("osd-map.txt", async { Ok(format!("{:#?}\n", mon.osd_map().await?)) }).await;
        self.add("mon-map.txt", async { Ok(format!("{:#?}\n", mon.mon_map().await?)) }).await;
        self.add("statistics.txt", async { Ok(format!("{:#?}\n", mon.digest().await?)) }).await;
        for (name, query) in
            [("config.txt", cairn_mon_api::Query::Config), ("vms.txt", cairn_mon_api::Query::Vms)]
        {
            self.add(name, async { Ok(format!("{:#?}\n", mon.read(query).await?)) }).await;
        }
    }

    fn add_machine(&mut self, name: &str, files: Files) {
        self.files.extend(files.into_iter().map(|(path, text)| (format!("machines/{name}/{path}"), text)));
    }

    async fn add_machines(&mut self, mon: &MonClient, mgrs: BTreeMap<String, Option<SocketAddrs>>) {
        let ask = async |(name, addr): (String, Option<SocketAddrs>)| match addr {
            Some(addr) => (host::report(mon, &name, addr).await, name),
            None => (Err(anyhow::anyhow!("its mgr does not run")), name),
        };
        let mut answers = futures_util::stream::iter(mgrs).map(ask).buffered(MACHINES_AT_A_TIME);
        while let Some((files, name)) = answers.next().await {
            match files {
                Ok(files) => self.add_machine(&name, files),
                Err(error) => self
                    .missing
                    .push(format!("machines/{name}: {}; run `cairn report` there", sentence(&error))),
            }
        }
    }
}

async fn collect(conf: &ClientConf) -> anyhow::Result<Report> {
    let (mut report, session) = (Report::default(), Session::start(conf).await?);
    let reader = Reader::new(session.impatient(MONITORS_TIMEOUT), options_of(conf)?);
    // Through a link such as /etc/cairn/cairn.toml.
    let layout = Layout::new(conf.path.canonicalize()?.with_file_name(""));
    let known = cairn_mgr::known::read(&layout).unwrap_or_default();
    let mut mgrs: BTreeMap<_, _> = known.mgrs.into_iter().map(|(name, addr)| (name, Some(addr))).collect();
    match tokio::try_join!(reader.mon.mgr_map(), reader.mon.nodes()) {
        Ok((map, nodes)) => {
            let machines =
                nodes.nodes.iter().filter(|(_, node)| !node.is_local()).map(|(name, _)| name.to_string());
            mgrs = machines.map(|name| (name.clone(), mgrs.get(&name).copied().flatten())).collect();
            mgrs.extend(
                map.active.into_iter().chain(map.standbys).map(|(name, info)| (name, Some(info.addr.socket))),
            );
            report.add_cluster(&session, &reader).await;
        }
        Err(error) => report
            .missing
            .push(format!("cluster: {error}; the monitors' logs have the cluster log until then")),
    }
    let daemons = layout.daemons().unwrap_or_default();
    if !daemons.is_empty() {
        let own: Vec<_> =
            daemons.iter().filter(|name| name.kind() == EntityKind::Mgr).map(|name| name.id()).collect();
        mgrs.retain(|name, _| !own.contains(&name.as_str()));
        let name = own.first().filter(|_| layout.node_conf().exists()).unwrap_or(&"local");
        report.add_machine(name, cairn_agent::host::collect_report(&layout).await);
    }
    report.add_machines(&reader.mon, mgrs).await;
    anyhow::ensure!(
        !report.files.is_empty(),
        "nothing can be collected from here: run this on a machine of the cluster"
    );
    Ok(report)
}

pub fn run(context: &Context, args: Args) -> anyhow::Result<()> {
    let (conf, now) = (conf(context)?, Timestamp(now_ms()));
    let name = format!("cairn-report-{}Z", now.to_string()[..19].replace([':', '-'], ""));
    let file = args.file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    if file.is_file() && !super::is_standard(&file) {
        return Err(
            cairn_admin::Refused::Exists(format!("{} exists: name another file", file.display())).into()
        );
    }
    let Report { mut files, missing } = block_on(collect(&conf))?;
    let lacks: String = missing.iter().map(|line| format!("\nMissing: {line}")).collect();
    files.insert(
        "about.txt".to_owned(),
        format!("cairn {}\ncluster {}\n{now}{lacks}\n", crate::version::text(), conf.fsid),
    );
    new_file::write(&file, |out| cairn_files::bundle::write(out, &name, &files, now.0 / 1_000))?;
    if super::is_standard(&file) {
        return Ok(());
    }
    let document = serde_json::json!({ "file": file, "files": files.len(), "missing": missing });
    print_line(
        context.format,
        &format!("Wrote {} with {} files.{lacks}", file.display(), files.len()),
        &document,
    )
}
