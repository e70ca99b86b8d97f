//! What a process tells its peers about its program.

use crate::Level;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The program that a process runs, and what it does with it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Build {
    /// Version and commit, such as `0.2.0+1a2b3c4d`.
    pub version: String,
    /// The newest level that the program has.
    pub level: Level,
    /// What the process is, such as `gateway` or `vm web`: all of a machine's clients have the same name.
    pub role: String,
}

impl Build {
    /// Longest version and longest role, in bytes.
    pub const TEXT_LEN_MAX: usize = 96;
    /// Role of a node agent.
    pub const AGENT: &str = "agent";
    /// Role of a command.
    pub const COMMAND: &str = "command";
    /// Role of a process that tells none.
    pub const CLIENT: &str = "client";

    /// The build of a peer that tells none. Only the release with level 1 does so.
    pub fn untold() -> Build {
        Build { version: "0.1.0".to_owned(), level: Level::FIRST, role: Build::CLIENT.to_owned() }
    }

    /// Role of the process of a VM.
    pub fn vm_role(vm: &impl fmt::Display) -> String {
        format!("vm {vm}")
    }

    /// Name of the VM whose process this is.
    pub fn vm(&self) -> Option<&str> {
        self.role.strip_prefix("vm ")
    }

    /// The same program in another role.
    #[must_use]
    pub fn as_role(&self, role: impl Into<String>) -> Build {
        Build { role: role.into(), ..self.clone() }
    }

    /// Whether a peer may tell this as its version or role. It is shown on terminals.
    pub fn is_text(text: &[u8]) -> bool {
        (1..=Build::TEXT_LEN_MAX).contains(&text.len())
            && text.iter().all(|byte| (b' '..=b'~').contains(byte))
    }
}
