//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Replicated log of the monitors: Multi-Paxos with a stable leader, as a state machine without I/O, clock,
//! randomness or runtime.
//!
//! A [`Node`] is one monitor's replica of the log. A driver passes it [`Event`]s with the current time and
//! carries out the resulting [`Effects`] in the order they define. `docs/internals/paxos.md` describes the
//! invariants and the driver's duties.
//!
//! | behaviour | module |
//! |---|---|
//! | slots, ballots | `ballot` |
//! | values, proposals and their ids | `command` |
//! | durable state, records, effect of a decided slot | `state` |
//! | voters of each slot | `membership` |
//! | pre-vote, prepare, promise | `election` |
//! | longer timeouts while answers are slow | `backoff` |
//! | accept, votes, deciding | `replicate` |
//! | entries for a monitor that lags | `learn` |
//! | full state for a monitor that lags far behind | `catchup` |
//! | reads without a round trip | `lease` |
//! | proposals from request to outcome | `proposals` |

mod backoff;
mod ballot;
mod canary;
mod catchup;
mod command;
mod effects;
mod election;
mod hash;
mod learn;
mod lease;
pub mod limits;
mod membership;
mod message;
mod node;
mod proposals;
mod replicate;
mod state;
mod timers;

pub use ballot::{Ballot, Slot};
pub use cairn_core::Steady;
pub use cairn_types::MonId;
pub use canary::Canary;
pub use command::{Change, Command, Payload, Proposal, ProposalId, Request};
pub use effects::{Apply, Effects, Event, Notice, Outcome, Poison, Refused, Send};
pub use membership::{ChangeRefused, Configs, Membership, Standing};
pub use message::Message;
pub use node::{Node, RoleName};
pub use state::{Accepted, Applied, DurableState, Ledger, Params, Recent, Record, StateError};
pub use timers::{Timing, TimingError};
