//! The directory of one incarnation of a VM: `DIR/run/vm/INCARNATION`.
//!
//! The node agent creates it and writes `start.json`. The file `alive` is locked as long as the VM's process
//! or its QEMU exists, however they end: both inherit the lock as their standard input. `guest.json` has the
//! last state, also of a VM that has ended while no agent ran.

use cairn_conf::Layout;
use cairn_ha::{End, Guest, Incarnation, Note, VmName};
use cairn_mon_api::Hardware;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// What the process of a VM has to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Start {
    pub vm: VmName,
    pub incarnation: Incarnation,
    /// What it is made of.
    pub hardware: Hardware,
    /// The start of the machine, as its kernel names it. Directories of earlier ones mean nothing.
    pub boot: String,
    /// The model `host` lacks the flag `arch-capabilities`. A cold start decides that, and a migration keeps it.
    #[serde(default, with = "cairn_types::Since::<4>")]
    pub hides_arch_capabilities: bool,
}

/// The part of [`Start`] that an agent needs of a process that it did not start.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Name {
    pub vm: VmName,
    /// The start of the machine.
    pub boot: String,
}

/// The directory of one incarnation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunDir(PathBuf);

impl RunDir {
    /// The directory that has those of all VMs.
    pub fn parent(layout: &Layout) -> PathBuf {
        layout.run_dir().join("vm")
    }

    /// The directory of an incarnation, which need not exist.
    pub fn new(parent: &Path, incarnation: Incarnation) -> Self {
        RunDir(parent.join(incarnation.to_string()))
    }

    /// The directory at this path.
    pub fn at(path: &Path) -> Self {
        RunDir(path.to_owned())
    }

    /// Path of the directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Path of a file in the directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Creates the directory, and returns the file `alive` with its lock for the process to inherit.
    pub fn create(&self, start: &Start) -> io::Result<File> {
        // Passwords of consoles and the guest's memory are nobody else's business.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let alive = File::options().read(true).write(true).create(true).truncate(false).open(self.alive())?;
        flock(&alive, FlockOperation::NonBlockingLockExclusive)?;
        self.set_start(start)?;
        Ok(alive)
    }

    /// Records the hardware that the guest has now. The agent repairs its ports by this.
    pub fn set_start(&self, start: &Start) -> io::Result<()> {
        write_json(&self.file("start.json"), start)
    }

    /// Reads what the process has to know.
    pub fn start(&self) -> io::Result<Start> {
        read_json(&self.file("start.json"))
    }

    /// Reads whose directory this is, also if another release describes hardware differently.
    pub fn name(&self) -> io::Result<Name> {
        read_json(&self.file("start.json"))
    }

    fn alive(&self) -> PathBuf {
        self.file("alive")
    }

    /// Whether the process or its QEMU exists.
    pub fn is_alive(&self) -> io::Result<bool> {
        match File::open(self.alive()) {
            Ok(file) => match flock(&file, FlockOperation::NonBlockingLockShared) {
                Ok(()) => Ok(false),
                Err(Errno::WOULDBLOCK) => Ok(true),
                Err(error) => Err(error.into()),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Blocks until the process and its QEMU are gone.
    pub fn wait_for_end(&self) -> io::Result<()> {
        let file = File::open(self.alive())?;
        loop {
            match flock(&file, FlockOperation::LockShared) {
                Err(Errno::INTR) => {}
                locked => return Ok(locked?),
            }
        }
    }

    /// Records the state of the guest, for an agent that starts later.
    pub fn set_guest(&self, guest: Guest) -> io::Result<()> {
        write_json(&self.file("guest.json"), &guest)
    }

    /// The state of the guest. `is_alive` says whether its process exists.
    pub fn guest(&self, is_alive: bool) -> Guest {
        let known = read_json(&self.file("guest.json")).unwrap_or(Guest::Starting);
        match (known, is_alive) {
            // It is about to exit.
            (Guest::Ended(_), true) => Guest::Frozen,
            (Guest::Ended(_), false) | (_, true) => known,
            (_, false) => Guest::Ended(End::Failed),
        }
    }

    /// Records why the guest has ended.
    pub fn set_error(&self, why: &Note) -> io::Result<()> {
        write_json(&self.file("error.json"), why)
    }

    /// Why the guest has ended, if its process could say so.
    pub fn error(&self) -> Option<Note> {
        read_json(&self.file("error.json")).ok()
    }

    /// Removes the directory.
    pub fn remove(&self) -> io::Result<()> {
        std::fs::remove_dir_all(&self.0)
    }
}

/// The name of this start of the machine.
pub fn boot_id() -> io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

fn read_json<T: for<'a> Deserialize<'a>>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

/// Writes a file that is whole at any time.
fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, serde_json::to_vec(value)?)?;
    std::fs::set_permissions(&new, Permissions::from_mode(0o600))?;
    std::fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_lives_as_long_as_somebody_has_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        let run = RunDir::new(dir.path(), Incarnation(7));
        assert!(!run.is_alive().unwrap(), "there is no such directory");
        let start = Start {
            vm: "web".parse().unwrap(),
            incarnation: Incarnation(7),
            hardware: Hardware::new(1),
            boot: boot_id().unwrap(),
            hides_arch_capabilities: false,
        };
        let alive = run.create(&start).unwrap();
        assert_eq!(run.start().unwrap(), start);
        assert_eq!((run.is_alive().unwrap(), run.guest(true)), (true, Guest::Starting));
        run.set_guest(Guest::Running).unwrap();
        assert_eq!(run.guest(true), Guest::Running);
        let inherited = alive.try_clone().unwrap();
        drop(alive);
        assert!(run.is_alive().unwrap());
        drop(inherited);
        run.wait_for_end().unwrap();
        assert!(!run.is_alive().unwrap());
        assert_eq!(run.guest(false), Guest::Ended(End::Failed), "it did not say how it ended");
        run.set_guest(Guest::Ended(End::ShutDown)).unwrap();
        assert_eq!(run.guest(false), Guest::Ended(End::ShutDown));
    }
}
