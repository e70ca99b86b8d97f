//! The time that a hard disk takes. It serves requests in their order, so that only the store's own order saves seeks.

/// A random access, in microseconds: half a rotation, and the seek over a third of the disk.
const ROTATION_US: u64 = 4_200;
const SEEK_US: f64 = 3_800.0;
const BYTES_PER_S: u64 = 150 << 20;
const FLASH_US: u64 = 50;

/// A hard disk, whose start may be on flash.
#[derive(Clone, Copy, Debug)]
pub struct Platter {
    /// Bytes at the start of the device that are on flash.
    pub flash_bytes: u64,
    /// Factor for all distances, so that a small device stands for a large one.
    pub stretch: u64,
}

#[derive(Debug)]
pub(super) struct Head {
    platter: Platter,
    len_bytes: u64,
    position: u64,
    free_at_us: u64,
}

impl Head {
    pub fn new(platter: Platter, len_bytes: u64) -> Head {
        Head { platter, len_bytes, position: 0, free_at_us: 0 }
    }

    /// When a request ends that arrives now. A flush has no range, and waits for all before it.
    pub fn serve(&mut self, range: Option<(u64, u64)>, now_us: u64) -> u64 {
        let Some((offset, len)) = range else { return self.free_at_us.max(now_us) + FLASH_US };
        if offset < self.platter.flash_bytes {
            return now_us + FLASH_US;
        }
        let passing_us = |bytes: u64| bytes.saturating_mul(1_000_000) / BYTES_PER_S;
        let distance = offset.abs_diff(self.position);
        let seek_us = ROTATION_US + (SEEK_US * (3.0 * distance as f64 / self.len_bytes as f64).sqrt()) as u64;
        // What is just ahead comes by sooner.
        let ahead_us =
            if offset >= self.position { passing_us(distance * self.platter.stretch) } else { u64::MAX };
        self.free_at_us = self.free_at_us.max(now_us) + seek_us.min(ahead_us) + passing_us(len);
        self.position = offset + len;
        self.free_at_us
    }
}
