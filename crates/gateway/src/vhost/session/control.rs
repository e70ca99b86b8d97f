//! The requests of a frontend.

use super::{LOG_ALL, PROTOCOL_FEATURES, Queue, Session};
use crate::BlockDevice;
use crate::vhost::config::{self, QUEUES_MAX};
use crate::vhost::inflight;
use crate::vhost::memory::{REGIONS_MAX, Span, map};
use crate::vhost::message::code::*;
use crate::vhost::message::{FrontendError, Message, REPLY, send};
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use vm_memory::MmapRegion;

const MQ: u64 = 1 << 0;
const LOG_SHMFD: u64 = 1 << 1;
const REPLY_ACK: u64 = 1 << 3;
const BACKEND_REQ: u64 = 1 << 5;
const CONFIG: u64 = 1 << 9;
const INFLIGHT_SHMFD: u64 = 1 << 12;
const CONFIGURE_MEM_SLOTS: u64 = 1 << 15;
const OFFERED: u64 = MQ | LOG_SHMFD | REPLY_ACK | BACKEND_REQ | CONFIG | INFLIGHT_SHMFD | CONFIGURE_MEM_SLOTS;

impl<D: BlockDevice> Session<'_, D> {
    pub(super) fn handle(&mut self, mut message: Message) -> Result<(), FrontendError> {
        let number = |number: u64| number.to_ne_bytes().to_vec();
        let mut file = None;
        let reply = match message.code() {
            GET_FEATURES => number(config::features(self.disk.info()) | LOG_ALL | PROTOCOL_FEATURES),
            GET_PROTOCOL_FEATURES => number(OFFERED),
            GET_QUEUE_NUM => number(QUEUES_MAX as u64),
            GET_MAX_MEM_SLOTS => number(REGIONS_MAX as u64),
            GET_CONFIG => {
                let (offset, len, flags) = (message.u32()?, message.u32()?, message.u32()?);
                let space = config::space(self.show_size(), self.options);
                let part =
                    space.get(offset as usize..offset as usize + len as usize).ok_or(message.malformed())?;
                [[offset, len, flags].map(u32::to_ne_bytes).as_flattened(), part].concat()
            }
            GET_INFLIGHT_FD => {
                let place: [u8; 16] = message.field()?;
                let queues = usize::from(u16::from_ne_bytes(message.field()?));
                let (records, len) = inflight::create(queues.min(QUEUES_MAX))?;
                file = Some(records);
                [&number(len), &number(0), &message.body()[place.len()..]].concat()
            }
            SET_LOG_BASE => {
                self.memory.log.set(shared(&mut message)?);
                number(0)
            }
            GET_VRING_BASE => {
                let queue = self.queue_of(&mut message)?;
                self.engine.halt(queue);
                self.stopping = Some(queue);
                return Ok(());
            }
            _ => {
                self.set(&mut message)?;
                if !message.needs_reply() {
                    return Ok(());
                }
                number(0)
            }
        };
        Ok(send(&self.socket, message.code(), REPLY, &reply, file.as_ref().map(AsFd::as_fd))?)
    }

    /// QEMU tells the guest only of a size that differs from the one that it read first. So that must be the guest's.
    fn show_size(&mut self) -> u64 {
        let mut size = self.disk.info().size_bytes;
        if let Some(shown) = &self.options.shown_bytes {
            if !self.has_run
                && let known @ 1.. = shown.load(Ordering::Relaxed)
            {
                size = known;
            }
            shown.store(size, Ordering::Relaxed);
        }
        *self.shown_bytes.insert(size)
    }

    fn set(&mut self, message: &mut Message) -> Result<(), FrontendError> {
        match message.code() {
            // No field of the configuration is writable, and the server needs none of the rest.
            SET_CONFIG | SET_OWNER | RESET_OWNER | SET_PROTOCOL_FEATURES | SET_LOG_FD | SET_VRING_ERR => {}
            SET_FEATURES => {
                let old = std::mem::replace(&mut self.features, message.u64()?);
                if old & !self.features & LOG_ALL != 0 {
                    self.memory.log.set(None);
                }
            }
            SET_BACKEND_REQ_FD => self.channel = Some(message.file()?),
            SET_INFLIGHT_FD => self.records = shared(message)?.map(Arc::new),
            SET_MEM_TABLE => {
                let (count, _padding) = (message.u32()?, message.u32()?);
                self.memory.clear();
                for _ in 0..count {
                    self.memory.add(span(message)?, message.file()?).map_err(FrontendError::Memory)?;
                }
            }
            ADD_MEM_REG => {
                let _padding = message.u64()?;
                self.memory.add(span(message)?, message.file()?).map_err(FrontendError::Memory)?;
            }
            REM_MEM_REG => {
                let _padding = message.u64()?;
                self.memory.remove(span(message)?);
            }
            SET_VRING_NUM => self.queue(message)?.layout.len = value(message)?,
            SET_VRING_BASE => self.queue(message)?.layout.base = value(message)? as u16,
            SET_VRING_ENABLE => self.queue(message)?.is_enabled = value(message)? != 0,
            // It is repeated for a running queue when a migration begins. The used ring is logged in any case.
            SET_VRING_ADDR => {
                let (queue, _flags) = (self.queue_of(message)?, message.u32()?);
                let addresses = [message.u64()?, message.u64()?, message.u64()?];
                self.queues[queue].layout.addresses = addresses.map(|at| self.memory.translate(at));
            }
            SET_VRING_KICK => {
                // SAFETY: a `File` owns its descriptor, and this one is never replaced within the `AsyncFd`.
                let kick = unsafe { AsyncFd::register_with_interest(message.file()?, Interest::READABLE) };
                self.queue(message)?.kick = Some(kick.map_err(io::Error::from)?);
            }
            SET_VRING_CALL => {
                let queue = self.queue(message)?;
                queue.call = message.files.pop_front();
                // The frontend may not look at the former one again.
                if queue.is_running {
                    queue.interrupt();
                }
            }
            other => return Err(FrontendError::Unknown(other)),
        }
        Ok(())
    }

    /// Decodes the number of a queue, which exists afterwards.
    fn queue_of(&mut self, message: &mut Message) -> Result<usize, FrontendError> {
        let index = match message.code() {
            SET_VRING_KICK | SET_VRING_CALL => usize::from(message.u64()? as u8),
            _ => message.u32()? as usize,
        };
        if index >= QUEUES_MAX {
            return Err(message.malformed());
        }
        self.queues.resize_with(self.queues.len().max(index + 1), Queue::default);
        Ok(index)
    }

    fn queue(&mut self, message: &mut Message) -> Result<&mut Queue, FrontendError> {
        self.queue_of(message).map(|index| &mut self.queues[index])
    }
}

/// The number that follows that of the queue.
fn value(message: &Message) -> Result<u32, FrontendError> {
    message.body().as_chunks().0.get(1).copied().map(u32::from_ne_bytes).ok_or(message.malformed())
}

fn span(message: &mut Message) -> Result<Span, FrontendError> {
    Ok(Span { start: message.u64()?, len: message.u64()?, frontend: message.u64()?, offset: message.u64()? })
}

/// Maps the memory that a message describes by length and offset, unless it is empty.
fn shared(message: &mut Message) -> Result<Option<MmapRegion>, FrontendError> {
    match (message.u64()?, message.u64()?) {
        (0, _) => Ok(None),
        (len, offset) => {
            map(Arc::new(message.file()?), offset, len, ()).map(Some).map_err(FrontendError::Memory)
        }
    }
}
