//! Lends the state to a [`crate::Reader`] while the engine's thread waits for its device.

use super::Engine;
use crate::device::Device;
use crate::state::State;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

/// The fields of the engine that a read needs.
pub struct Lent<'a> {
    pub state: &'a mut State,
    pub unstable: &'a BTreeMap<Bytes, u64>,
    pub queued_ios: &'a mut u64,
}

/// What the engine and its reader share.
#[derive(Debug)]
pub struct Loan {
    lent: Mutex<Option<Pointer>>,
    /// Number of times that freed blocks were released. Until it changes, no block gets another owner.
    pub releases: AtomicU64,
    /// Number of the reader's oldest unfinished device operation, or `u64::MAX`.
    pub oldest_io: AtomicU64,
    /// Bytes that the reader has returned.
    pub read_bytes: AtomicU64,
}

#[derive(Debug)]
struct Pointer(NonNull<Lent<'static>>);

// SAFETY: it stands for a `&mut Lent`.
unsafe impl Send for Pointer where Lent<'static>: Send {}

impl Default for Loan {
    fn default() -> Self {
        Loan { lent: Mutex::default(), releases: 0.into(), oldest_io: u64::MAX.into(), read_bytes: 0.into() }
    }
}

impl Loan {
    /// Runs `work` if the state is lent now. It never waits, but the engine waits for `work`.
    pub fn try_with<T>(&self, work: impl FnOnce(&mut Lent<'_>) -> Option<T>) -> Option<T> {
        let mut lent = self.lent.try_lock().ok()?;
        // SAFETY: `lend` does not touch the value, and does not return before it has removed the pointer under this
        // lock. `work` is generic over the lifetime, so it cannot keep a reference.
        work(unsafe { lent.as_mut()?.0.as_mut() })
    }

    fn lend<T>(&self, mut lent: Lent<'_>, meanwhile: impl FnOnce() -> T) -> T {
        struct Reclaim<'a>(&'a Loan);
        impl Drop for Reclaim<'_> {
            fn drop(&mut self) {
                self.0.set(None);
            }
        }
        let _reclaim = Reclaim(self);
        self.set(Some(Pointer(NonNull::from(&mut lent).cast())));
        meanwhile()
    }

    fn set(&self, pointer: Option<Pointer>) {
        *self.lent.lock().unwrap_or_else(PoisonError::into_inner) = pointer;
    }
}

impl<D: Device> Engine<D> {
    pub(crate) fn loan(&self) -> Arc<Loan> {
        Arc::clone(&self.loan)
    }

    /// Runs a call of the device that may sleep.
    pub(crate) fn lending<T>(&mut self, call: impl FnOnce(&mut D) -> T) -> T {
        // A read must not return a transaction's data before its completion was reported.
        if !self.events.is_empty() || self.failure.is_some() {
            return call(&mut self.device);
        }
        let lent =
            Lent { state: &mut self.state, unstable: &self.unstable, queued_ios: &mut self.queued_ios };
        self.loan.lend(lent, || call(&mut self.device))
    }
}
