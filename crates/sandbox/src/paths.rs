//! Limits the paths of a program with Landlock, also those that all users may read. It can then inspect and signal no
//! process outside its sandbox either. See <https://docs.kernel.org/userspace-api/landlock.html>.

use crate::{Access, checked};
use landlock::{
    ABI, Access as _, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError, Scope,
    path_beneath_rules,
};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

/// Where programs and their libraries are.
const SYSTEM: [&str; 6] = ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/nix/store"];
/// The same for a program that is installed elsewhere, below the parent of its directory.
const BESIDE_PROGRAM: [&str; 4] = ["lib", "lib64", "share/qemu", "share/seabios"];
/// What libraries read.
const SETTINGS: [&str; 10] = [
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/ssl/openssl.cnf",
    "/etc/gnutls",
    "/dev/random",
    "/dev/urandom",
    "/dev/zero",
    "/sys/devices/system",
    "/sys/kernel/mm",
    "/sys/module",
];

pub struct Rules(OwnedFd);

impl Rules {
    /// Rules for a program and the directories that it was given; `None` if the kernel lacks Landlock.
    pub fn new(program: &Path, given: &[(PathBuf, Access)]) -> Result<Option<Rules>, RulesetError> {
        let read = AccessFs::ReadFile | AccessFs::ReadDir;
        let write =
            read | AccessFs::WriteFile | AccessFs::Truncate | AccessFs::MakeReg | AccessFs::RemoveFile;
        let prefix = program.ancestors().nth(2).unwrap_or(program);
        let mut rules = Ruleset::default()
            .handle_access(AccessFs::from_all(ABI::V3))?
            .scope(Scope::from_all(ABI::V6))?
            .create()?
            .add_rules(path_beneath_rules(SYSTEM, read | AccessFs::Execute))?
            .add_rules(path_beneath_rules(
                BESIDE_PROGRAM.map(|it| prefix.join(it)),
                read | AccessFs::Execute,
            ))?
            .add_rules(path_beneath_rules([program], read | AccessFs::Execute))?
            .add_rules(path_beneath_rules(SETTINGS, read))?
            .add_rules(path_beneath_rules(["/dev/null"], write))?;
        for (path, access) in given {
            let rights = if *access == Access::Write { write } else { read };
            rules = rules.add_rules(path_beneath_rules([path], rights))?;
        }
        Ok(Option::<OwnedFd>::from(rules).map(Rules))
    }

    /// Applies the rules to this thread. Unlike the library's function, it may run between `fork` and `exec`.
    pub fn enforce(&self) -> io::Result<()> {
        // SAFETY: it takes no pointers.
        checked(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, self.0.as_raw_fd(), 0) }).map(drop)
    }
}
