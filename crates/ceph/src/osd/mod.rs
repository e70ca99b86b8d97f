//! An OSD's side of the protocol, after authentication. `docs/internals/ceph.md` has the rules.
//!
//! | behaviour | file |
//! |---|---|
//! | `MOSDOp`, and its operations as cairn's | `request`, `ops` |
//! | `MOSDOpReply` and `MWatchNotify`, and the outputs in them | `reply`, `output` |
//! | listing of a pool | `listing` |
//! | one client: maps, resends, back-pressure | `connection` |
//! | order of the requests to one object | `queue` |
//! | replies that the client must have got | `window` |

mod connection;
mod listing;
mod ops;
mod output;
mod queue;
mod reply;
mod request;
mod window;

pub use connection::{Connection, Effect, Placement, Standing, Work};
pub use reply::Refusal;
