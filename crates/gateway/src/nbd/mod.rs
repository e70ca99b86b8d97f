//! An NBD server with fixed newstyle negotiation, structured replies, multiple connections and TLS.
//!
//! The protocol is specified at <https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>.
//! Constants have the names from there, without their prefix. [`negotiate`] and [`transmit`] implement the
//! protocol without I/O. `connection` and [`server`] connect them to sockets. `docs/guide/nbd.md` describes the
//! features, the limits and how to attach.

mod connection;
mod listen;
pub mod negotiate;
pub mod proto;
pub mod server;
pub mod transmit;

pub use listen::{Admission, BindError, Listener, UnixSocket};
pub use server::{Export, Server, ServerError};
