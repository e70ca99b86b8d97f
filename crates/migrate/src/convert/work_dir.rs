//! The directory in which the new cluster is built, and the swap.
//!
//! | found after an interruption | the next call |
//! |---|---|
//! | the old cluster in its place | starts over, because the old cluster may have run since |
//! | no cluster in that place, and `ready` | moves `ready` there |
//! | the new cluster in that place | has nothing to do |

use crate::detect::Places;
use anyhow::{Context, bail};
use cairn_command::session::{block_on, now_ms};
use cairn_conf::Layout;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;

/// Start of the name of a cluster that is being built.
const ATTEMPT: &str = "attempt-";

/// The locked work directory. It is removed when it is dropped empty.
pub struct WorkDir<'a> {
    places: &'a Places,
    _lock: File,
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let sync = |path: &Path| path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all());
    let renamed = fs::rename(from, to).and_then(|()| sync(to)).and_then(|()| sync(from));
    renamed.with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

/// Makes all files and directories in a directory durable.
fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_type()? {
            kind if kind.is_dir() => sync_tree(&entry.path())?,
            kind if kind.is_file() => File::open(entry.path())?.sync_all()?,
            _ => {}
        }
    }
    File::open(dir)?.sync_all()
}

impl<'a> WorkDir<'a> {
    pub fn lock(places: &'a Places) -> anyhow::Result<Self> {
        let failed = || format!("cannot create {}", places.work.display());
        let lock =
            fs::create_dir_all(&places.work).and_then(|()| File::open(&places.work)).with_context(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(WorkDir { places, _lock: lock }),
            Err(TryLockError::WouldBlock) => {
                bail!("another process is converting {}; wait until it ends", places.dir.display())
            }
            Err(TryLockError::Error(error)) => Err(error).with_context(failed),
        }
    }

    /// Removes what earlier attempts have left, and nothing else.
    pub fn clear(&self) -> anyhow::Result<()> {
        let work = &self.places.work;
        for entry in fs::read_dir(work).with_context(|| format!("cannot read {}", work.display()))? {
            let entry = entry?;
            let left = Layout::new(entry.path());
            if entry.file_name().as_encoded_bytes().starts_with(ATTEMPT.as_bytes()) {
                // Its daemons end with the process that started them, but not at once.
                block_on(async { Ok(cairn_node::stop_all(&left).await?) })?;
            } else if left.dir() == self.places.ready {
                // A half-removed cluster must not have the name of a complete one.
                rename(left.dir(), self.new_attempt().dir())?;
                return self.clear();
            } else {
                continue;
            }
            fs::remove_dir_all(left.dir())
                .with_context(|| format!("cannot remove {}", left.dir().display()))?;
        }
        Ok(())
    }

    /// A place for the new cluster. It differs each time, so that no late daemon of an earlier attempt finds it.
    pub fn new_attempt(&self) -> Layout {
        Layout::new(self.places.work.join(format!("{ATTEMPT}{}", now_ms())))
    }

    /// Moves the old cluster aside, and the complete and stopped new one into its place.
    pub fn swap(self, new: &Layout) -> anyhow::Result<()> {
        let Places { dir, kept, ready, .. } = self.places;
        let prepared = dir.metadata().and_then(|old| fs::set_permissions(new.dir(), old.permissions()));
        prepared
            .and_then(|()| sync_tree(new.dir()))
            .with_context(|| format!("cannot write {}", new.dir().display()))?;
        rename(new.dir(), ready)?;
        rename(dir, kept)?;
        self.move_in()
    }

    /// The last step of the swap.
    pub fn move_in(self) -> anyhow::Result<()> {
        rename(&self.places.ready, &self.places.dir)
    }
}

impl Drop for WorkDir<'_> {
    fn drop(&mut self) {
        // After a failure it has the logs, and stays.
        _ = fs::remove_dir(&self.places.work);
    }
}
