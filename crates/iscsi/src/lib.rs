//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! An iSCSI target (RFC 7143) with SCSI disks (SPC-4, SBC-3), without I/O. `docs/internals/iscsi.md` has the design.
//!
//! | part | does |
//! |---|---|
//! | [`pdu`] | framing and digests |
//! | [`login`] | CHAP, negotiation and redirects |
//! | [`discovery`] | `SendTargets` |
//! | [`target`] | the sessions and tasks of one target |
//! | [`scsi`] | commands, their data, and reservations |

mod canary;
mod chap;
pub mod discovery;
pub mod fuzzing;
pub mod login;
pub mod pdu;
pub mod scsi;
pub mod target;
mod text;

pub use canary::Canary;
pub use chap::Credentials;
