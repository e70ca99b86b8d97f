//! Notices a guest's new requests in its memory, which is sooner than its notification arrives.

use crate::vhost::memory::{Memory, Pages};
use cairn_net::polling::{self, Medium, Source};
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Instant;
use vm_memory::{Bytes, GuestAddress, GuestRegionMmap, MemoryRegionAddress};

/// Offset of the index in an available ring.
const INDEX_OFFSET: u64 = 2;

/// The index of an available ring, which the guest raises for each request.
struct AvailableIndex {
    /// It does not keep memory that the guest has lost.
    region: Weak<GuestRegionMmap<Pages>>,
    ring: MemoryRegionAddress,
    seen: AtomicU16,
}

impl AvailableIndex {
    fn new_value(&self) -> Option<u16> {
        let index = MemoryRegionAddress(self.ring.0 + INDEX_OFFSET);
        self.region.upgrade()?.load(index, Relaxed).ok().filter(|value| *value != self.seen.load(Relaxed))
    }
}

impl Source for AvailableIndex {
    fn is_ready(&self) -> bool {
        self.new_value().is_some()
    }
}

/// The arrivals of one queue. Notifications stay on, so nothing depends on this.
pub struct Arrivals {
    index: Arc<AvailableIndex>,
    /// The same, for the poller.
    source: Arc<dyn Source>,
    heard_at: Option<Instant>,
}

impl Arrivals {
    pub fn of(available_ring: GuestAddress, memory: &Memory) -> Option<Arrivals> {
        let (region, ring) = memory.region_at(available_ring)?;
        let index = Arc::new(AvailableIndex { region, ring, seen: AtomicU16::new(0) });
        Some(Arrivals { source: index.clone(), index, heard_at: None })
    }

    /// Has the task woken for requests that come from now on, if its thread polls.
    pub fn watch(&mut self, cx: &Context<'_>) {
        if let Some(value) = self.index.new_value() {
            self.index.seen.store(value, Relaxed);
            self.heard_at = Some(polling::heard(Medium::Memory));
        }
        if let Some(heard_at) = self.heard_at {
            polling::watch(&self.source, heard_at, cx);
        }
    }
}
