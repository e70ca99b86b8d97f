//! Disks that rot, fill, die, or move to another machine.

mod adoption;
mod basic_protection;
mod encryption;
mod health;
mod loss;
mod sectors;
mod system;
mod unfound;

/// Content of an image in which no block is like another, or zero.
fn content(mib: u64) -> Vec<u8> {
    (1..=mib << 8).flat_map(|block| block.to_le_bytes().repeat(512)).collect()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}
