//! A running virtqueue.

use crate::vhost::config::QUEUE_LEN_MAX;
use crate::vhost::inflight::Record;
use crate::vhost::memory::Ram;
use std::sync::atomic::Ordering;
use virtio_bindings::virtio_ring::VRING_AVAIL_F_NO_INTERRUPT;
use virtio_queue::{DescriptorChain, Error, Queue, QueueOwnedT, QueueT};
use vm_memory::{Bytes, GuestAddress, Le16};

/// Bytes before the entries of the available and the used ring.
const HEADER_LEN: u64 = 4;

/// A queue as the frontend has described it. The guest chose these values.
#[derive(Clone, Copy, Default)]
pub struct Layout {
    pub len: u32,
    /// Descriptor table, used ring and available ring, if they are in shared memory.
    pub addresses: [Option<GuestAddress>; 3],
    /// Index of the next request in the available ring.
    pub base: u16,
    pub has_event_index: bool,
}

pub struct Ring {
    queue: Queue,
    record: Record,
    /// The guest will notify of its next request.
    is_armed: bool,
    has_answered: bool,
}

impl Ring {
    /// Starts a queue, with the requests that a former server has left open.
    pub fn start(layout: Layout, record: Record, ram: &Ram) -> Result<Ring, Error> {
        let [Some(table), Some(used), Some(available)] = layout.addresses else {
            return Err(Error::FindMemoryRegion);
        };
        let mut queue = Queue::new(QUEUE_LEN_MAX)?;
        queue.try_set_size(layout.len.try_into().map_err(|_| Error::InvalidSize)?)?;
        queue.try_set_desc_table_address(table)?;
        queue.try_set_used_ring_address(used)?;
        queue.try_set_avail_ring_address(available)?;
        queue.set_event_idx(layout.has_event_index);
        queue.set_ready(true);
        if !queue.is_valid(ram) {
            return Err(Error::FindMemoryRegion);
        }
        let next_used = queue.used_idx(ram, Ordering::Acquire)?.0;
        queue.set_next_used(next_used);
        queue.set_next_avail(layout.base);
        if record.used() != next_used {
            // The former server may have been killed between an answer and its record.
            let last = used.0 + HEADER_LEN + 8 * u64::from(next_used.wrapping_sub(1) % queue.size());
            let head: Le16 = ram.read_obj(GuestAddress(last)).map_err(Error::GuestMemory)?;
            record.set_open(u16::from(head) % queue.size(), false);
            record.set_used(next_used);
        }
        let mut ring = Ring { queue, record, is_armed: false, has_answered: false };
        ring.put_back(ram)?;
        Ok(ring)
    }

    /// Makes the open requests available again. None of them may be in progress.
    ///
    /// A stopped queue has only one index as its state. So the open requests move to the entries just before those that
    /// were never taken. Drivers do not read these entries, and cannot reuse them while the requests are open.
    pub fn put_back(&mut self, ram: &Ram) -> Result<(), Error> {
        let (first, len) = (self.queue.next_used(), self.queue.size());
        let open: Vec<u16> = (0..len).filter(|&head| self.record.is_open(head)).collect();
        // From the last to the first, so that the next server can go on wherever this one is killed.
        for (place, &head) in open.iter().enumerate().rev() {
            let index = first.wrapping_add(place as u16);
            let entry = self.queue.avail_ring() + HEADER_LEN + 2 * u64::from(index % len);
            ram.write_obj(Le16::from(head), GuestAddress(entry)).map_err(Error::GuestMemory)?;
            self.record.set_open(head, false);
            self.queue.set_next_avail(index);
        }
        Ok(())
    }

    pub fn base(&self) -> u16 {
        self.queue.next_avail()
    }

    /// Takes the next request. After `None`, the guest notifies of the next one.
    pub fn take<'a>(&mut self, ram: &'a Ram) -> Result<Option<DescriptorChain<&'a Ram>>, Error> {
        let mut next = self.queue.iter(ram)?.next();
        if next.is_none()
            && !std::mem::replace(&mut self.is_armed, true)
            && self.queue.enable_notification(ram)?
        {
            next = self.queue.iter(ram)?.next();
        }
        if let Some(head) = next.as_ref().map(DescriptorChain::head_index) {
            if head >= self.queue.size() || self.record.is_open(head) {
                self.queue.go_to_previous_position();
                return Err(Error::InvalidDescriptorIndex);
            }
            self.record.set_open(head, true);
            self.is_armed = false;
        }
        Ok(next)
    }

    pub fn answer(&mut self, ram: &Ram, head: u16, len: u32) -> Result<(), Error> {
        self.queue.add_used(ram, head, len)?;
        self.record.set_open(head, false);
        self.record.set_used(self.queue.next_used());
        self.has_answered = true;
        Ok(())
    }

    /// Whether the guest wants an interrupt for the answers since the last call.
    pub fn needs_interrupt(&mut self, ram: &Ram) -> bool {
        if !std::mem::take(&mut self.has_answered) || !self.queue.needs_notification(ram).unwrap_or(true) {
            return false;
        }
        let flags = || ram.read_obj::<Le16>(GuestAddress(self.queue.avail_ring())).map_or(0, u16::from);
        self.queue.event_idx_enabled() || u32::from(flags()) & VRING_AVAIL_F_NO_INTERRUPT == 0
    }
}
