//! Measures the guest, and ends one that has crashed. The monitors then restart it as after any failure.

use super::{Driver, Input};
use crate::console;
use crate::guest::service::Service;
use cairn_ha::Halt;
use cairn_wire::console::ConsoleKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

/// Time in which a kernel that has panicked may reboot by itself.
const PANIC_GRACE: Duration = Duration::from_secs(5);
/// Seconds after which a request counts as waiting for the storage. The loss of a machine holds it up for less.
const WAITS_AFTER_S: u32 = 5;
/// Time for a guest to feed its watchdog again after the cluster has held it up.
const CATCH_UP: Duration = Duration::from_secs(30);
const CONSOLE_TIMEOUT: Duration = Duration::from_millis(200);
const CONSOLE_LEN_MAX: u64 = 128 << 10;
/// Bytes of the console that the log gets after a crash.
const LAST_OUTPUT_LEN: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Inside {
    service: Option<Arc<Service>>,
    panicked_at: Option<Instant>,
    has_crashed: bool,
    waited_s: u32,
    /// The last time at which the guest waited for a disk, or was frozen.
    pub held_up_at: Option<Instant>,
}

impl Inside {
    pub fn halt(&self) -> Option<Halt> {
        (self.waited_s >= WAITS_AFTER_S).then_some(Halt::WaitsForStorage)
    }
}

impl Driver {
    /// Called every second.
    pub(super) fn watch_guest(&mut self) {
        let (Some(qmp), Some(qemu), Some(disks)) = (&self.qmp, &self.qemu, &self.disks) else { return };
        let service = self.inside.service.clone().unwrap_or_else(|| {
            let service = Service::start(&self.start, &self.run, qmp.clone());
            self.follow_probe(service.clone());
            service
        });
        self.inside.service = Some(service.clone());
        let traffic = disks.traffic();
        service.measure(qemu.pid, [traffic.read_bytes, traffic.written_bytes], &self.start.hardware.nets);
        self.inside.waited_s = disks.waited_s();
        // A restart would meet the same disk.
        let waits = self.inside.waited_s > 0;
        if waits || matches!(self.status().halt, Some(Halt::OutOfSpace | Halt::DiskError)) {
            self.inside.held_up_at = Some(Instant::now());
        }
        if waits || !self.observed.has_panicked || !self.start.hardware.guest.restarts_on_panic {
            self.inside.panicked_at = None;
        } else if self.inside.panicked_at.get_or_insert_with(Instant::now).elapsed() >= PANIC_GRACE {
            self.crash("the guest's kernel has panicked");
        }
    }

    pub(super) fn watchdog_expired(&mut self) {
        match self.status().halt {
            // A restart would lose its memory, and meet the same disk.
            Some(Halt::OutOfSpace | Halt::DiskError) => {}
            Some(Halt::Panicked) if !self.start.hardware.guest.restarts_on_panic => {}
            _ if self.inside.held_up_at.is_some_and(|at| at.elapsed() < CATCH_UP) => {
                tracing::warn!(
                    "the guest's watchdog has expired while the cluster held it up, and is ignored"
                );
            }
            _ => self.crash("the guest's watchdog has expired"),
        }
    }

    /// The console ends with this process, so its last lines go to the log first.
    fn crash(&mut self, why: &'static str) {
        if std::mem::replace(&mut self.inside.has_crashed, true) {
            return;
        }
        let (socket, inputs) = (console::socket(&self.run, ConsoleKind::Serial), self.inputs.clone());
        tokio::spawn(async move {
            let mut output = Vec::new();
            if let Ok(console) = UnixStream::connect(socket).await {
                let _ =
                    timeout(CONSOLE_TIMEOUT, console.take(CONSOLE_LEN_MAX).read_to_end(&mut output)).await;
            }
            let last = String::from_utf8_lossy(&output[output.len().saturating_sub(LAST_OUTPUT_LEN)..]);
            last.lines().for_each(|line| tracing::warn!("console: {}", line.escape_debug()));
            let _ = inputs.send(Input::Crashed(why));
        });
    }
}
