//! Keeps the firewall of a running guest up to date.

use super::{Driver, Input};
use crate::firewall::{Firewall, FirewallError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Time between updates that nobody asks for. They find what a killed command has not announced.
const INTERVAL: Duration = Duration::from_secs(10);

async fn update(firewall: &Firewall, inputs: &mpsc::UnboundedSender<Input>) -> Result<(), String> {
    let updated = firewall.update().await;
    // Health has other checks for monitors that do not answer.
    let is_news = !matches!(updated, Err(FirewallError::Read(_)));
    let updated = updated.map_err(|error| error.to_string()).inspect_err(|why| tracing::warn!("{why}"));
    if is_news {
        let _ = inputs.send(Input::Firewall(updated.clone()));
    }
    updated
}

impl Driver {
    /// It begins at once: the rules may have changed during a migration.
    pub(super) fn follow_firewall(&self) {
        let (Some(firewall), inputs) = (self.firewall.clone(), self.inputs.clone()) else { return };
        tokio::spawn(async move {
            loop {
                let _ = update(&firewall, &inputs).await;
                tokio::time::sleep(INTERVAL).await;
            }
        });
    }

    pub(super) fn update_firewall(&self, answer: oneshot::Sender<Result<(), String>>) {
        let (firewall, inputs) = (self.firewall.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let updated = match firewall {
                Some(firewall) => update(&firewall, &inputs).await,
                // It reads the rules before the guest runs.
                None => Ok(()),
            };
            // Whoever asked may have gone.
            let _ = answer.send(updated);
        });
    }
}
