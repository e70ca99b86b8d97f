//! Directories of release 8da68bb, which only `cairn upgrade --from-dir DIR` reads.

use anyhow::{Context, bail};
use cairn_conf::{DaemonConf, Layout, Role};
use cairn_machine::open_any_release;
use cairn_types::ShellWord;
use std::path::{Path, PathBuf};

/// Most symbolic links that are followed to a directory.
const LINKS_MAX: usize = 40;

/// The paths that a conversion uses. All have the same parent, so that renames can swap them.
pub struct Places {
    /// The cluster, without symbolic links.
    pub dir: PathBuf,
    /// Where the old cluster stays afterwards.
    pub kept: PathBuf,
    /// Where the new cluster is built.
    pub work: PathBuf,
    /// The new cluster, when it is complete.
    pub ready: PathBuf,
}

impl Places {
    /// `dir` need not exist: it is missing between the two renames.
    pub fn of(dir: &Path) -> anyhow::Result<Places> {
        let failed = || format!("cannot find {}; check the path", dir.display());
        // Without a slash at the end, which would follow a link.
        let mut path: PathBuf = std::path::absolute(dir).with_context(failed)?.components().collect();
        for _ in 0..LINKS_MAX {
            let Ok(target) = std::fs::read_link(&path) else { break };
            path = path.with_file_name(target).components().collect();
        }
        let path = path.canonicalize().unwrap_or(path);
        let (parent, name) = path.parent().zip(path.file_name()).with_context(failed)?;
        let dir = parent.canonicalize().with_context(failed)?.join(name);
        let work = dir.with_added_extension("upgrade");
        Ok(Places { kept: dir.with_added_extension("8da68bb"), ready: work.join("ready"), work, dir })
    }

    /// Whether a conversion was interrupted after it had moved the old cluster away.
    pub fn is_half_swapped(&self) -> bool {
        !self.dir.exists() && self.ready.exists()
    }
}

/// Whether the directory has a cluster of 8da68bb. The monitors decide, or the stores if no monitor is readable.
pub fn is_legacy(layout: &Layout) -> bool {
    has_old_monitor(layout).unwrap_or_else(|| {
        roles(layout).any(|role| matches!(role, Role::Osd(osd) if crate::reader::is_old_store(&osd.store)))
    })
}

fn roles(layout: &Layout) -> impl Iterator<Item = Role> {
    let names = layout.daemons().unwrap_or_default().into_iter();
    names.filter_map(|name| Some(DaemonConf::load(&layout.daemon_conf(&name)).ok()?.role))
}

/// `None` if no monitor is readable.
fn has_old_monitor(layout: &Layout) -> Option<bool> {
    roles(layout).find_map(|role| match role {
        Role::Mon(mon) => crate::reader::is_old_monitor(&mon.data),
        _ => None,
    })
}

/// Fails if a client's configuration lies in a cluster of 8da68bb, whose monitors speak another protocol. It opens no
/// store: a disk that hangs must not hold up every command.
pub fn refuse_client(conf: &Path) -> anyhow::Result<()> {
    let dir = conf.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let layout = Layout::new(dir);
    if conf.file_name() == layout.client_conf().file_name() && has_old_monitor(&layout) == Some(true) {
        refuse(&layout)?;
    }
    Ok(())
}

/// The command that converts a directory.
pub fn command(dir: &Path) -> String {
    format!("cairn upgrade --from-dir {} --yes", ShellWord(&dir.to_string_lossy()))
}

/// Fails if the directory must be converted before anything else uses it.
pub fn refuse(layout: &Layout) -> anyhow::Result<()> {
    let (dir, command) = (layout.dir().display(), command(layout.dir()));
    if is_legacy(layout) {
        bail!(
            "{dir} has a cluster of release 8da68bb, which this cairn cannot run; convert it with `{command}`"
        );
    }
    if Places::of(layout.dir()).is_ok_and(|places| places.is_half_swapped()) {
        bail!("the conversion of {dir} was interrupted; complete it with `{command}`");
    }
    Ok(())
}

/// Like [`open_any_release`], for a cluster that is to run.
pub fn open(dir: &Path) -> anyhow::Result<Layout> {
    refuse(&Layout::new(dir))?;
    open_any_release(dir)
}
