//! An extended attribute by which an import recognises an exported file, whatever its name and its content.

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use std::fs::File;

/// Its value is the length of the disk, so that it does not outlast another content.
const NAME: &str = "user.cairn.raw";

/// Marks a file as a raw disk. Pipes and some file systems take no attributes.
pub fn set_raw(file: &File, len: u64) {
    let _ = fsetxattr(file, NAME, len.to_string().as_bytes(), XattrFlags::empty());
}

pub fn is_raw(file: &File, len: u64) -> bool {
    let mut value = [0; 20];
    fgetxattr(file, NAME, &mut value[..]).is_ok_and(|found| value[..found] == *len.to_string().as_bytes())
}
