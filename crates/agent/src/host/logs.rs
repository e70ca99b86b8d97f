//! The ends of this machine's logs.

use anyhow::Context as _;
use cairn_admin::host::{LINES_MAX, Log};
use cairn_conf::{Layout, NodeConf};
use cairn_types::HostName;
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// Bytes that are read of the end of a log.
const TAIL_LEN: usize = 2 << 20;
pub(super) const AGENT: &str = "node";

pub(super) enum Source {
    File(PathBuf),
    /// With the option of `journalctl` that selects it.
    Journal(&'static str),
}

/// A request only chooses among these, so it names no path.
fn sources(layout: &Layout, node: &HostName) -> BTreeMap<String, Source> {
    let is_asked =
        |local: &Layout| NodeConf::load(local).ok().flatten().is_some_and(|it| it.name == node.as_str());
    let folders = [layout.clone()].into_iter().chain(layout.local_nodes().into_iter().filter(is_asked));
    folders.flat_map(|folder| sources_in(&folder)).collect()
}

pub(super) fn sources_in(layout: &Layout) -> BTreeMap<String, Source> {
    let files = layout.log_dir().read_dir().into_iter().flatten().flatten();
    let mut all: BTreeMap<_, _> = files
        .filter_map(|file| {
            Some((file.file_name().to_str()?.strip_suffix(".log")?.to_owned(), Source::File(file.path())))
        })
        .collect();
    if cairn_machine::is_service(layout.dir()) {
        let parts = [(AGENT, "--unit=cairn"), ("system", "--system"), ("kernel", "--dmesg")];
        all.extend(parts.map(|(name, option)| (name.to_owned(), Source::Journal(option))));
    }
    all
}

fn tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (std::fs::File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_LEN as u64)))?;
    file.take(TAIL_LEN as u64).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Guests and clients choose parts of a log, and a terminal would obey their escape sequences.
pub(super) fn last_lines(text: &str, count: usize) -> Vec<String> {
    let escape =
        |c: char| if c.is_control() && c != '\t' { c.escape_default().to_string() } else { c.to_string() };
    let end = &text[text.floor_char_boundary(text.len().saturating_sub(TAIL_LEN))..];
    let mut lines: Vec<String> =
        end.lines().rev().take(count).map(|line| line.chars().map(escape).collect()).collect();
    lines.reverse();
    lines
}

impl Source {
    /// Its end, with at least so many lines if they are not very long.
    pub async fn read(&self, lines: u32) -> anyhow::Result<String> {
        match self {
            Source::File(path) => tail(path).with_context(|| format!("cannot read {}", path.display())),
            Source::Journal(option) => {
                let lines = format!("--lines={lines}");
                let arguments =
                    [*option, "--quiet", "--no-pager", "--no-hostname", "--output=short-iso", &lines];
                Ok(cairn_vm::program::output("journalctl", "systemd", &arguments, String::new()).await?)
            }
        }
    }
}

pub async fn read(
    layout: &Layout,
    node: &HostName,
    source: Option<String>,
    lines: u32,
) -> anyhow::Result<Log> {
    let (all, lines) = (sources(layout, node), lines.min(LINES_MAX));
    let sources: Vec<String> = all.keys().cloned().collect();
    // An agent in the foreground has none.
    let source = source.or_else(|| sources.iter().min_by_key(|it| *it != AGENT).cloned()).unwrap_or_default();
    let chosen = all.get(&source).with_context(|| {
        format!("there is no log '{}': choose one of {}", source.escape_debug(), sources.join(", "))
    })?;
    let text = chosen.read(lines).await?;
    Ok(Log { source, sources, lines: last_lines(&text, lines as usize) })
}

#[test]
fn escape_sequences_become_text() {
    assert_eq!(last_lines("old\n\x1b[2J<b>\tä\rx\nnew", 2), ["\\u{1b}[2J<b>\tä\\rx", "new"]);
}
