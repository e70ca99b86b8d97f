//! User ids that belong to nobody else. They have no account, and own no file that outlasts their program.

use crate::checked;
use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capabilities};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// Ids that the defaults of useradd, systemd, SSSD and FreeIPA leave alone. The second range is for containers, which
/// often have only 65536.
const RANGES: [Range<u64>; 2] = [0x7800_0000..0x7c00_0000, 60_706..61_184];
/// Ids that are tried in each range: all of the small one.
const ATTEMPTS: usize = 512;

/// What it takes to start a program as another user, and to serve and end it.
const NEEDED: CapabilitySet = CapabilitySet::SETUID
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::CHOWN)
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::SYS_PTRACE);

/// The user and group of a sandboxed program. No other one gets them until this is dropped, or its process ends.
#[derive(Debug)]
pub struct Identity(Option<(u32, UnixDatagram)>);

impl Identity {
    /// Reserves an id, if this process may give its programs another one.
    ///
    /// The id is random, so that it is not used again soon, and not in another network namespace. Within a namespace,
    /// the name of an abstract socket is its lock.
    pub fn reserve() -> io::Result<Identity> {
        if !geteuid().is_root() || !capabilities(None)?.effective.contains(NEEDED) {
            return Ok(Identity::unchanged());
        }
        // A kernel without user namespaces has no maps.
        let maps = ["/proc/self/uid_map", "/proc/self/gid_map"].map(std::fs::read_to_string);
        let usable = |range: &Range<u64>| maps.iter().flatten().all(|map| is_mapped(map, range));
        let Some(range) = RANGES.into_iter().find(usable) else { return Ok(Identity::unchanged()) };
        let read = |name| std::fs::read_to_string(format!("/etc/{name}")).unwrap_or_default();
        let taken =
            taken(&["passwd", "group"].map(read).join("\n"), &["subuid", "subgid"].map(read).join("\n"));
        let first = range.start + RandomState::new().hash_one(()) % (range.end - range.start);
        let candidates = (first..range.end).chain(range.start..first).take(ATTEMPTS);
        // Some machines give all high ids to their containers.
        let fallback = RANGES.into_iter().skip(1).filter(usable).flatten();
        for id in candidates.chain(fallback).filter(|id| !taken.iter().any(|range| range.contains(id))) {
            match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("cairn-user-{id}"))?) {
                Ok(lock) => return Ok(Identity(Some((id as u32, lock)))),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        let Range { start, end } = range;
        Err(io::Error::other(format!(
            "no user id from {start} to {} is free for its sandbox; keep them out of /etc/subuid and /etc/subgid",
            end - 1
        )))
    }

    /// That of this process.
    pub(crate) fn unchanged() -> Identity {
        Identity(None)
    }

    /// Makes a file or directory that of this user.
    pub fn own(&self, path: &Path) -> io::Result<()> {
        std::os::unix::fs::chown(path, self.user_id(), self.user_id())
    }

    /// The id of the user and of the group. `None` if programs keep those of this process.
    pub fn user_id(&self) -> Option<u32> {
        self.0.as_ref().map(|(id, _)| *id)
    }
}

/// Gives this process, which must have one thread, an id as its user and its only group.
pub fn assume(id: u32) -> io::Result<()> {
    // SAFETY: an empty list is not read, and the other calls take no pointers.
    unsafe {
        checked(libc::setgroups(0, std::ptr::null()))?;
        checked(libc::setresgid(id, id, id))?;
        checked(libc::setresuid(id, id, id)).map(drop)
    }
}

/// Whether a user namespace with this `uid_map` has all of these ids.
fn is_mapped(map: &str, ids: &Range<u64>) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        matches!(numbers[..], [first, _, count] if first <= ids.start && ids.end <= first + count)
    })
}

/// The ids in lines of `/etc/passwd` and `/etc/group`, and in those of `/etc/subuid` and `/etc/subgid`.
fn taken(accounts: &str, subordinate: &str) -> Vec<Range<u64>> {
    let field = |line: &str, index| line.split(':').nth(index)?.trim().parse::<u32>().ok().map(u64::from);
    let accounts = accounts.lines().filter_map(|line| field(line, 2)).map(|id| id..id + 1);
    let subordinate = subordinate.lines().filter_map(|line| field(line, 1).zip(field(line, 2)));
    accounts.chain(subordinate.map(|(first, count)| first..first + count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_namespace_decides_the_range() {
        let usable = |map| RANGES.map(|range| is_mapped(map, &range));
        assert_eq!(usable("         0          0 4294967295\n"), [true, true]);
        assert_eq!(usable("0 1000 1\n1 100000 65536\n"), [false, true]);
        assert_eq!(usable("0 1000 1\n"), [false, false]);
    }

    #[test]
    fn accounts_and_subordinate_ids_are_taken() {
        let found = taken("ann:x:60706:100::/home/ann:/bin/sh\n\nkvm:x:104:ann", "ann:100000:65536\n# none");
        assert_eq!(found, [60_706..60_707, 104..105, 100_000..165_536]);
    }
}
