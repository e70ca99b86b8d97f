//! The end of the node agent: it waits until the VMs have left the machine.

use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

/// Longest wait for VMs to leave. Guests move for a minute, and the others have the rest to shut down. systemd has more
/// patience than this (`packaging/cairn.service`).
const LEAVE_MAX: Duration = Duration::from_secs(150);

/// The VMs of this machine, for its node agent.
pub struct RunningVms {
    ask: oneshot::Sender<()>,
    is_free: watch::Receiver<bool>,
}

/// The other end: the part of the agent that runs VMs.
pub struct Stops {
    asked: Option<oneshot::Receiver<()>>,
    is_free: watch::Sender<bool>,
}

impl RunningVms {
    /// Returns both ends: for the agent, and for the thread that runs the VMs.
    pub fn new() -> (RunningVms, Stops) {
        let ((ask, asked), (free, is_free)) = (oneshot::channel(), watch::channel(true));
        (RunningVms { ask, is_free }, Stops { asked: Some(asked), is_free: free })
    }

    /// Has the VMs leave the machine, and waits until they have.
    pub async fn leave(self) {
        let RunningVms { ask, mut is_free } = self;
        // Without that part of the agent there is nothing to wait for.
        let _ = ask.send(());
        if timeout(LEAVE_MAX, is_free.wait_for(|is_free| *is_free)).await.is_err() {
            tracing::warn!("VMs are left on this machine: they are started elsewhere as if it had failed");
        }
    }
}

impl Stops {
    /// Sets whether the daemons of this machine may stop.
    pub fn set_free(&self, is_free: bool) {
        self.is_free.send_if_modified(|known| std::mem::replace(known, is_free) != is_free);
    }

    /// Completes once, when the VMs have to leave.
    pub async fn asked(&mut self) {
        if let Some(asked) = &mut self.asked {
            let is_asked = asked.await.is_ok();
            self.asked = None;
            if is_asked {
                return;
            }
        }
        std::future::pending().await
    }
}
