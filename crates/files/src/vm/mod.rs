//! VMs and containers of other hypervisors. `docs/internals/format/import.md` has the formats and limits.
//!
//! [`Source::open`] reads the definition, [`Source::prepare`] checks the disks and learns their sizes, and
//! [`Contents::copy_to`] fills the images.

mod contents;
mod definition;
pub(crate) mod fuzzing;
#[doc(hidden)]
pub mod kit;
mod libvirt;
mod locate;
mod manifest;
mod ovf;
mod proxmox;
mod source;
mod state;
mod syntax;
#[cfg(test)]
pub(crate) mod tests;
mod values;
mod virtualbox;
mod vma;
mod vma_copy;
mod vmx;
mod xml;

pub use contents::Contents;
pub use definition::{
    Bus, Chipset, Definition, Disk, DiskKind, DiskSource, Dynamic, Firmware, IdRange, Network, Nic, Os,
};
pub use source::Source;
pub use state::State;
pub(crate) use syntax::Syntax;
