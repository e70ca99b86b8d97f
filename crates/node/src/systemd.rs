//! The node agent as a service of systemd.

use crate::NodeError;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Name of the service.
const SERVICE: &str = "cairn.service";
/// The unit, as the package installs it.
const UNIT: &str = include_str!("../../../packaging/cairn.service");
/// Program of the package, in [`UNIT`].
const PROGRAM: &str = "/usr/bin/cairn";
/// Path of the package's unit.
const PACKAGE_UNIT: &str = "/lib/systemd/system/cairn.service";
/// Path of the unit for a program without package.
const OWN_UNIT: &str = "/etc/systemd/system/cairn.service";
/// Settings that only the units of earlier releases have.
const FORMER_SETTINGS: [&str; 1] = ["RestartSec=1"];
/// Keeps needrestart from restarting the service, and its path for a program without package.
const NEEDRESTART: &str = include_str!("../../../packaging/needrestart.conf");
const OWN_NEEDRESTART: &str = "/etc/needrestart/conf.d/cairn-local.conf";
/// Time that a stopping agent asks for, again and again. Its daemons need less to stop.
const STOP_EXTENSION: Duration = Duration::from_secs(90);

/// Whether systemd manages the services of this machine, as sd_booted(3) tells.
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Starts the service, now and with the machine, and returns when the agent runs.
pub fn start_service() -> Result<(), NodeError> {
    let program = std::env::current_exe().map_err(NodeError::Program)?;
    if program != Path::new(PROGRAM) || !Path::new(PACKAGE_UNIT).exists() {
        install(&own_unit(&program))?;
    }
    systemctl(&["enable", "--now", SERVICE]).map(drop)
}

fn own_unit(program: &Path) -> String {
    UNIT.replace(PROGRAM, &format!("\"{}\"", program.display()))
}

/// Does for a program without package what the package does.
fn install(unit: &str) -> Result<(), NodeError> {
    for (path, text) in [(OWN_NEEDRESTART, NEEDRESTART), (OWN_UNIT, unit)] {
        let path = Path::new(path);
        std::fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| cairn_conf::replace_file(path, text.as_bytes(), 0o644))
            .map_err(|source| NodeError::File { path: path.into(), source })?;
    }
    systemctl(&["daemon-reload"]).map(drop)
}

/// Replaces the unit that an earlier release has written for this process, unless an operator has edited it.
pub fn update_unit() {
    let (Ok(found), Ok(program)) = (std::fs::read_to_string(OWN_UNIT), std::env::current_exe()) else {
        return;
    };
    let unit = own_unit(&program);
    if is_outdated(&found, &unit)
        && runs(std::process::id().cast_signed())
        && let Err(error) = install(&unit)
    {
        tracing::warn!("cannot update the service: {error}");
    }
}

fn is_outdated(found: &str, unit: &str) -> bool {
    let is_ours =
        |line: &str| line.starts_with('#') || unit.lines().chain(FORMER_SETTINGS).any(|own| own == line);
    found != unit && found.contains("ExecStart=") && found.lines().all(is_ours)
}

/// Keeps systemd from killing this process while it waits for `work`, which limits its own time.
pub async fn without_timeout<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        notify(&format!("EXTEND_TIMEOUT_USEC={}", STOP_EXTENSION.as_micros()));
        if let Ok(done) = tokio::time::timeout(STOP_EXTENSION / 9, &mut work).await {
            return done;
        }
    }
}

/// Whether this process is that of the service.
pub fn runs(pid: i32) -> bool {
    let main = || systemctl(&["show", "--property=MainPID", "--value", SERVICE]);
    is_running() && main().is_ok_and(|main| main == pid.to_string())
}

/// Stops the service and its daemons until the next start of the machine.
pub fn stop_service() -> Result<(), NodeError> {
    systemctl(&["stop", SERVICE]).map(drop)
}

/// Begins to reboot this machine, or to power it off.
pub fn shut_down(stays_off: bool) -> Result<(), NodeError> {
    systemctl(&[if stays_off { "poweroff" } else { "reboot" }]).map(drop)
}

/// Runs `systemctl`, and returns its output.
fn systemctl(arguments: &[&str]) -> Result<String, NodeError> {
    let failed = |why| NodeError::Systemd { command: arguments.join(" "), why };
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().replace('\n', " ");
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(failed(text(&output.stderr))) }
}

/// Tells systemd the state of this process, as sd_notify(3) does. Without systemd it does nothing.
pub(crate) fn notify(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let send = || -> io::Result<usize> {
        let address = match path.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(&path)?,
        };
        UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)
    };
    if let Err(error) = send() {
        tracing::warn!(%error, state, "cannot notify systemd");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unit_that_nobody_has_edited_is_updated() {
        let unit = own_unit(Path::new("/opt/cairn"));
        let old = unit.replace("OOMPolicy=continue\n", "").replace("RestartSec=200ms", "RestartSec=1");
        assert!(is_outdated(&old, &unit));
        // A masked unit is empty.
        for kept in [&unit, &format!("{old}Nice=5\n"), &old.replace("/opt", "/srv"), ""] {
            assert!(!is_outdated(kept, &unit), "{kept}");
        }
    }
}
