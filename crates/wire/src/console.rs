//! Consoles of VMs. The mgr of a VM's machine passes on what its sockets say.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Request to a mgr for a console of a VM on its machine. A connection carries one. The reply is [`ConsoleReply`];
/// [`ConsoleData`] follows in both directions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsoleRequest {
    /// Incarnation of the VM.
    pub incarnation: u64,
    pub kind: ConsoleKind,
}

/// A console of a VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConsoleKind {
    /// The serial line, as a terminal shows it.
    Serial,
    /// The screen with keyboard and pointer, by the VNC protocol.
    Screen,
}

/// Reply to a [`ConsoleRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsoleReply {
    /// Why there is no such console. `None` if it is connected.
    pub failure: Option<String>,
}

/// Bytes of a console, or for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsoleData {
    /// The bytes, in any division.
    pub bytes: Bytes,
}
