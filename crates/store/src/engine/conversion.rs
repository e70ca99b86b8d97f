//! Converts the index to the forms of level 4 beside other work, a round for each checkpoint.

use super::{Attempts, Engine};
use crate::device::Device;

/// Entries that one round converts: up to 1 GiB of objects, and 3 MiB of memory.
const ROUND_ENTRIES: usize = 1024;

#[derive(Debug, Default)]
pub struct Conversion {
    attempts: Attempts,
    /// Whether it waits for the next start of the store.
    is_stopped: bool,
}

impl<D: Device> Engine<D> {
    /// Whether the index still has entries in the forms before level 4, although the store has that level.
    pub fn is_converting(&self) -> bool {
        self.state.is_converting()
    }

    /// Requests the checkpoint before the store is closed. A conversion goes on at the next start.
    pub fn request_last_checkpoint(&mut self) {
        self.conversion.is_stopped = true;
        self.request_checkpoint();
    }

    pub(super) fn step_conversion(&mut self) {
        while self.state.is_converting()
            && !self.conversion.is_stopped
            && !self.checkpointing.is_running()
            && self.failure.is_none()
        {
            let mut attempts = std::mem::take(&mut self.conversion.attempts);
            match self.attempt(&mut attempts, |engine| engine.state.convert_next()) {
                None => {
                    self.conversion.attempts = attempts;
                    return;
                }
                Some(Ok(true)) if self.state.converted.count < ROUND_ENTRIES => {}
                Some(Ok(_)) => self.request_checkpoint(),
                Some(Err(error)) => {
                    // The old forms stay valid, so only requests for the damaged entry have to fail.
                    tracing::error!(%error, "cannot convert the index; run `cairn store fsck` on the stopped OSD");
                    self.conversion.is_stopped = true;
                }
            }
        }
    }
}
