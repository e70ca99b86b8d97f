//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! A directory with backups of VMs. `docs/internals/format/backup.md` describes its files. Nothing here needs a cluster.
//!
//! | what | module |
//! |---|---|
//! | the directory and its marker | `target` |
//! | the backups of one VM: listing, reading, verifying | `folder` |
//! | adding and removing them | `writer` |
//! | which layers a backup needs, and which are merged | `chains` |
//! | compressed diffs | `layer` |
//! | their encryption | `cipher` |
//! | the description of a backup | `manifest` |
//! | names of files, and their atomic creation | `names`, `file` |

mod chains;
mod cipher;
mod file;
mod folder;
#[doc(hidden)]
pub mod fuzzing;
mod layer;
mod manifest;
mod metadata;
mod names;
mod target;
#[cfg(test)]
mod tests;
mod writer;

pub use chains::Chains;
pub use cipher::Key;
pub use folder::{Backup, Contents, Folder, Reader};
pub use layer::Layer;
pub use manifest::{Definition, Disks, FORMAT, FORMAT_OF_DISKS, Manifest, SavedImage, Surroundings};
pub use metadata::SavedMetadata;
pub use names::{BackupId, State, in_words};
pub use target::Target;
pub use writer::Writer;
