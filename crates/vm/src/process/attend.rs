//! QEMU from its start to its end: brings the guest up, and follows its events.

use super::Input;
use crate::error::StartError;
use crate::firewall::Firewall;
use crate::qemu::command::{INITRD, KERNEL, QMP};
use crate::qemu::messages::relay;
use crate::qemu::network::{Port, connect, expect};
use crate::qemu::qmp::{self, Qmp};
use crate::run_dir::RunDir;
use crate::{console, migration, program};
use cairn_conf::Held;
use cairn_ha::{End, Halt};
use cairn_mon_api::Hardware;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Pause before the next attempt to reach a QEMU that has just been started.
const QMP_INTERVAL: Duration = Duration::from_millis(5);
/// Longest wait for an answer of QEMU. It gives none while it waits for a disk.
const QMP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time between QEMU's last event and its end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after which a guest goes on that was stopped by an error of a disk, such as a full pool.
const DISK_RETRY: Duration = Duration::from_secs(5);

pub(super) async fn execute(qmp: &Qmp, command: &str) -> Result<Value, String> {
    match timeout(QMP_TIMEOUT, qmp.execute(command, json!({}))).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(_) => Err(format!("QEMU does not answer to {command}; its disks may wait")),
    }
}

/// Brings a guest up, and stays with it until QEMU is gone.
pub(super) async fn attend(
    mut child: Child,
    qemu: &Held,
    run: &RunDir,
    (ports, hardware): (&[Port], &Hardware),
    firewall: &Firewall,
    inputs: &mpsc::UnboundedSender<Input>,
    is_incoming: bool,
) -> End {
    let mut end = tokio::task::spawn_blocking(move || {
        let errors = child.stderr.take().and_then(|messages| relay(messages, io::stderr()));
        let status = program::describe_end(child.wait());
        errors.map_or_else(|| format!("QEMU {status}"), |errors| format!("QEMU: {errors}"))
    });
    let failed = |why: String| {
        tracing::error!("cannot start the VM: {why}");
        let _ = inputs.send(Input::Error(why));
        End::Failed
    };
    let up = tokio::select! {
        up = bring_up(run, ports, hardware, firewall, is_incoming) => up,
        status = &mut end => return failed(describe(status)),
    };
    let (outcome, patience) = match up {
        Ok((qmp, events)) => {
            let up = if is_incoming { Input::Ready } else { Input::Started };
            let _ = inputs.send(up(qmp.clone()));
            let how = follow(&qmp, events, inputs).await;
            // After its last event it closes its disks.
            (Ok(how), CLOSE_TIMEOUT)
        }
        // It is probably ending, and knows the cause.
        Err(error @ (StartError::Reach(_) | StartError::Qmp(qmp::QmpError::Ended))) => {
            (Err(error), CLOSE_TIMEOUT)
        }
        Err(error) => (Err(error), Duration::ZERO),
    };
    let own_end = timeout(patience, &mut end).await.ok().map(describe);
    if own_end.is_none() {
        if let Err(error) = qemu.signal(Signal::KILL) {
            tracing::error!(%error, "cannot kill QEMU");
        }
        let _ = end.await;
    }
    match outcome {
        Ok(how) => {
            let why = own_end.unwrap_or_else(|| "QEMU hung, and was killed".to_owned());
            tracing::info!("{why}");
            if how == End::Failed {
                let _ = inputs.send(Input::Error(why));
            }
            how
        }
        Err(error) => failed(own_end.unwrap_or_else(|| error.to_string())),
    }
}

fn describe(end: Result<String, JoinError>) -> String {
    end.unwrap_or_else(|error| error.to_string())
}

async fn bring_up(
    run: &RunDir,
    ports: &[Port],
    hardware: &Hardware,
    firewall: &Firewall,
    is_incoming: bool,
) -> Result<(Arc<Qmp>, mpsc::Receiver<qmp::Event>), StartError> {
    let (qmp, events) = loop {
        match Qmp::connect(&run.file(QMP)).await {
            Ok(connected) => break connected,
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) =>
            {
                sleep(QMP_INTERVAL).await;
            }
            Err(error) => return Err(StartError::Reach(error)),
        }
    };
    console::start(run).await.map_err(StartError::Reach)?;
    firewall.cover(ports).await?;
    for (slot, _) in hardware.net_slots().filter(|(_, net)| net.is_disconnected) {
        crate::qemu::hotplug::set_link(&qmp, slot, false).await?;
    }
    if is_incoming {
        expect(ports).await?;
        migration::wait(&qmp).await?;
    } else {
        connect(ports).await?;
        qmp.execute("cont", json!({})).await?;
    }
    // They are in the memory of the guest now.
    for copy in [KERNEL, INITRD] {
        let _ = std::fs::remove_file(run.file(copy));
    }
    Ok((Arc::new(qmp), events))
}

/// Follows the events of a guest until QEMU ends, and returns how it ended.
async fn follow(
    qmp: &Qmp,
    mut events: mpsc::Receiver<qmp::Event>,
    inputs: &mpsc::UnboundedSender<Input>,
) -> End {
    let (mut how, mut retry_at) = (End::Failed, None);
    loop {
        let event = tokio::select! {
            event = events.recv() => event,
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                retry_at = retry(qmp).await.then(|| Instant::now() + DISK_RETRY);
                if retry_at.is_none() {
                    let _ = inputs.send(Input::Disk(None));
                }
                continue;
            }
        };
        let Some(qmp::Event { name, data }) = event else { return how };
        match name.as_str() {
            "SHUTDOWN" => {
                tracing::info!(reason = %data["reason"], "the guest shuts down");
                how = if data["reason"] == "guest-shutdown" { End::ShutDown } else { End::Failed };
            }
            "BLOCK_IO_ERROR" => {
                tracing::warn!(disk = %data["node-name"], reason = %data["reason"], "the guest waits for a disk");
                retry_at = Some(Instant::now() + DISK_RETRY);
                // The guest itself handles an error of a CD.
                if data["action"] == "stop" {
                    let halt = if data["nospace"] == true { Halt::OutOfSpace } else { Halt::DiskError };
                    let _ = inputs.send(Input::Disk(Some(halt)));
                }
            }
            "MIGRATION" => {
                let status = data["status"].as_str().unwrap_or_default().to_owned();
                let _ = inputs.send(Input::Migration(status));
            }
            "STOP" => drop(inputs.send(Input::Stopped)),
            "RESUME" => drop(inputs.send(Input::Resumed)),
            "GUEST_PANICKED" => {
                tracing::warn!("the guest's kernel has panicked");
                let _ = inputs.send(Input::Panicked(true));
            }
            "WATCHDOG" => drop(inputs.send(Input::Watchdog)),
            "RESET" => drop(inputs.send(Input::Panicked(false))),
            _ => {}
        }
    }
}

/// Lets a guest go on that was stopped by an error of a disk. Returns whether it still has to wait.
async fn retry(qmp: &Qmp) -> bool {
    // A frozen QEMU does not answer. A stopped guest reports no further error that would begin this again.
    let Ok(status) = execute(qmp, "query-status").await else { return true };
    let is_stopped = status["status"] == "io-error";
    if is_stopped && let Err(why) = execute(qmp, "cont").await {
        tracing::debug!(why, "the guest cannot go on yet");
    }
    is_stopped
}
