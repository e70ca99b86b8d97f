//! This machine's part of `cairn report`. It is made of listed files and programs only, so it has no key and no data of
//! a guest.

use super::logs;
use cairn_admin::host::Files;
use cairn_conf::Layout;
use cairn_types::EntityName;
use std::time::Duration;

/// Bytes of all logs together. The answer must fit into one message.
const LOGS_LEN_MAX: usize = 10 << 20;
/// Longest time of a program. It may wait for a dead disk.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(5);
const JOURNAL_LINES: u32 = 10_000;

const FILES: [&str; 7] = [
    "/proc/cpuinfo",
    "/proc/meminfo",
    "/proc/version",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/diskstats",
    "/etc/os-release",
];
/// Programs with their packages and arguments.
const PROGRAMS: [(&str, &str, &[&str]); 3] = [
    ("lsblk", "util-linux", &["--output=NAME,TYPE,SIZE,ROTA,TRAN,MODEL,REV,PHY-SEC,FSTYPE"]),
    ("ip", "iproute2", &["-statistics", "address"]),
    ("df", "coreutils", &["--local", "--human-readable"]),
];

/// Returns the ends of the logs, the hardware, and what the mgrs here know last. Nothing of it needs a monitor.
pub async fn collect(layout: &Layout) -> Files {
    let mut files = Files::new();
    // The system's log has what other programs say, and that of a VM what its guest does.
    let is_ours = |name: &str| name.parse::<EntityName>().is_ok() || [logs::AGENT, "kernel"].contains(&name);
    let mut sources = Vec::new();
    for (place, folder) in [(String::new(), layout.clone())].into_iter().chain(local_nodes(layout)) {
        let own = logs::sources_in(&folder).into_iter().filter(|(name, _)| is_ours(name));
        sources.extend(own.map(|(name, source)| (format!("logs/{place}{name}.log"), source)));
    }
    let share = LOGS_LEN_MAX / sources.len().max(1);
    for (name, source) in sources {
        let text = or_error(source.read(JOURNAL_LINES)).await;
        let end = &text[text.ceil_char_boundary(text.len().saturating_sub(share))..];
        let lines = logs::last_lines(end, usize::MAX);
        files.insert(name, lines.iter().map(|line| without_urls(line) + "\n").collect());
    }
    for path in FILES {
        let name = format!("hardware/{}.txt", path.rsplit('/').next().unwrap_or(path));
        files.insert(name, std::fs::read_to_string(path).unwrap_or_else(|error| error.to_string()));
    }
    for (program, package, arguments) in PROGRAMS {
        let output =
            async { Ok(cairn_vm::program::output(program, package, arguments, String::new()).await?) };
        files.insert(format!("hardware/{program}.txt"), or_error(output).await);
    }
    if let Some(known) = cairn_mgr::known::read(layout) {
        files.insert("last-osd-map.txt".to_owned(), known.osd_map);
    }
    files
}

fn local_nodes(layout: &Layout) -> impl Iterator<Item = (String, Layout)> {
    layout
        .local_nodes()
        .into_iter()
        .map(|node| (format!("{}-", node.dir().file_name().unwrap_or_default().display()), node))
}

async fn or_error(read: impl Future<Output = anyhow::Result<String>>) -> String {
    match tokio::time::timeout(PROGRAM_TIMEOUT, read).await {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => format!("{error:#}\n"),
        Err(_) => format!("no answer within {} s\n", PROGRAM_TIMEOUT.as_secs()),
    }
}

/// Leaves only the scheme and the host of each URL. Those of webhooks and downloads often are the secret.
fn without_urls(line: &str) -> String {
    let mut parts = line.split("://");
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (url, rest) = part.split_at(part.find(char::is_whitespace).unwrap_or(part.len()));
        let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
        kept += &format!("://{}/...{rest}", authority.rsplit('@').next().unwrap_or_default());
    }
    kept
}

#[test]
fn a_url_keeps_only_its_host() {
    let line = "cannot post to https://me:pw@hooks.example:8443/T1/secret?key=2 or http://a?b now";
    assert_eq!(without_urls(line), "cannot post to https://hooks.example:8443/... or http://a/... now");
}
