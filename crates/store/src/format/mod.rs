//! The format on the device: `docs/internals/format/store.md`. Decoders never panic, and never allocate more than a
//! constant times the length of their input.

pub mod codec;
pub mod deltas;
pub mod evicted;
pub mod extension;
pub mod extents;
pub mod family;
pub mod features;
#[cfg(test)]
mod golden;
pub mod journal;
pub mod mutation;
#[cfg(test)]
mod properties;
pub mod record;
pub mod span;
pub mod superblock;
pub mod values;
pub mod xattrs;
