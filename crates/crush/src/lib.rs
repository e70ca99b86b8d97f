//! Data placement, exactly as in Ceph: CRUSH, and the mapping of objects to OSDs by the OSD map.
//!
//! This is a library for other programs. `docs/reference/libraries.md` says what stays compatible.

pub mod binary;
pub mod build;
pub mod hash;
pub mod layout;
pub mod legal;
mod ln;
mod map;
mod mapper;
pub mod placement;
pub mod tester;
pub mod text;
mod validate;
pub mod whatif;

pub use map::*;
pub use mapper::{ChooseArgs, DEFAULT_CHOOSE_ARGS, MAX_DRAWS, NO_ITEM, Placer, Scratch};
pub use validate::MapError;
