//! The connection between a machine's node agent and the processes of its VMs: a unix socket for each, with
//! one JSON document per line.
//!
//! A VM's process keeps its version until the VM moves or stops, so agents of later versions talk to it. New
//! variants may be added, and old ones stay.

mod host;
mod processes;
#[cfg(test)]
mod tests;

pub use host::{Asked, Host};
pub use processes::Processes;

use crate::lines::Lines;
use cairn_core::Steady;
use cairn_ha::{Guest, Order, Status};
use cairn_types::{UnitSince, VariantSince};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// Maximum length of a line in bytes.
const LINE_LEN_MAX: usize = 16 << 10;
/// Name of the socket in a VM's directory.
const SOCKET: &str = "control";

/// A request to the process of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// What the monitors want.
    Order {
        /// What to do.
        order: Order,
        /// The end of the machine's lease, by `CLOCK_BOOTTIME`.
        until: Steady,
    },
    /// What a user wants, and the monitors need not know.
    Act(Action),
}

/// Something that a user does to a running VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Press the reset button.
    Reset,
    /// Stop the processors.
    Pause,
    /// Let the processors go on after [`Action::Pause`].
    Resume,
    /// Read its hardware from the monitors now, and give the guest what is new.
    #[serde(with = "UnitSince::<2>")]
    Reconfigure,
    /// Read its firewall from the monitors now, and answer when the kernel has it.
    #[serde(with = "UnitSince::<4>")]
    UpdateFirewall,
}

/// A message from the process of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Message {
    /// The state of the guest: the first message on each connection, and after each change. The end of the
    /// process is the end of the guest, so [`Guest::Ended`] is never sent.
    Guest(Guest),
    /// The oldest request without an answer has been handled.
    Done,
    /// The oldest request without an answer has failed, for this reason.
    Failed(String),
    /// What is wrong with the guest, at first and after each change. Only on a connection that has asked for it.
    #[serde(with = "VariantSince::<2>")]
    Status(Status),
}

/// Writes [`Request::Order`] so that every release reads it, since it carries the lease. They all ignore unknown members.
fn encode_order(order: Order, until: Steady) -> Value {
    let (order, timeout_s) = match order {
        Order::ShutDownWithin(timeout_s) => (Order::ShutDown, Some(timeout_s)),
        order => (order, None),
    };
    json!({"Order": {"order": order, "until": until, "timeout_s": timeout_s, "wants_status": true}})
}

/// Returns a request, and whether its sender wants [`Message::Status`].
fn decode_request(document: Value) -> Option<(Request, bool)> {
    let more = &document["Order"];
    let (timeout_s, wants_status) = (known(more["timeout_s"].clone()), more["wants_status"] == true);
    let mut request = known(document)?;
    if let (Request::Order { order: order @ Order::ShutDown, .. }, Some(timeout_s)) =
        (&mut request, timeout_s)
    {
        *order = Order::ShutDownWithin(timeout_s);
    }
    Some((request, wants_status))
}

/// Returns `None` for a document of another release. It must not end the connection, which carries the lease.
fn known<T: DeserializeOwned>(document: Value) -> Option<T> {
    serde_json::from_value(document).ok()
}

fn lines(read: OwnedReadHalf) -> Lines<OwnedReadHalf> {
    Lines::new(read, LINE_LEN_MAX)
}

async fn send(write: &mut OwnedWriteHalf, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    write.write_all(&line).await
}
