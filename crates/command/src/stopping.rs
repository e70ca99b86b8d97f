//! Handles requests to stop the process.

use anyhow::Context;
use std::future::Future;
use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that completes at SIGTERM or Ctrl-C. From this call on, these signals no longer end the
/// process.
pub fn asked_to() -> anyhow::Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Runs `work`. If the process is asked to stop first, or loses its terminal, `work` is dropped and the caller
/// can clean up.
pub async fn unless_asked_to<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let stop = asked_to()?;
    // Listening would undo `nohup`.
    let hangup = (!ignores_hangup()).then(|| signal(SignalKind::hangup()));
    let mut hangup = hangup.transpose().context("cannot listen for SIGHUP")?;
    tokio::select! {
        outcome = work => outcome,
        () = stop => anyhow::bail!("interrupted"),
        Some(()) = async { hangup.as_mut()?.recv().await } => anyhow::bail!("interrupted by SIGHUP"),
    }
}

fn ignores_hangup() -> bool {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the current one there.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0
            && current.sa_sigaction == libc::SIG_IGN
    }
}
