//! The drivers of `cairn-iscsi`: [`listen`] runs logins, and [`serve`] runs a target at its owner.

mod connection;
mod lun;
mod owner;
mod portal;

pub use owner::{Report, USED_FOR, serve};
pub use portal::{LoggedIn, Routes, listen};
