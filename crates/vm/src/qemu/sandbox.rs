//! Starts QEMU with nothing but what its guest needs. A guest that breaks out of it gains no more.

use super::command::{
    Accelerator, GUEST_AGENT, INITRD, KERNEL, PROGRAM, QMP, SERIAL, TPM, VARIABLES, VNC, arguments, disk_name,
};
use super::network::Port;
use super::taps;
use crate::error::StartError;
use crate::guest::SEED;
use crate::migration::{INCOMING, OUTGOING};
use crate::nat::{Nat, RESOLVER};
use crate::program::ProgramError;
use crate::run_dir::{RunDir, Start};
use cairn_sandbox::{Access, Identity, Sandbox, find};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;
use std::process::{Child, Stdio};
use std::sync::Arc;

pub fn failed(source: io::Error) -> ProgramError {
    ProgramError::from_start(PROGRAM, "qemu-system-x86", source)
}

/// Starts QEMU, which ends with this thread. Keep its identity until then.
pub fn spawn(
    run: &RunDir,
    start: &Start,
    accelerator: Accelerator,
    is_incoming: bool,
    nat: Arc<Nat>,
) -> Result<(Child, Identity), StartError> {
    let identity = Identity::reserve().map_err(failed)?;
    let mut sandbox = find(PROGRAM).and_then(|program| Sandbox::new(&identity, &program)).map_err(failed)?;
    sandbox.resolve_in(run.path());
    for name in [KERNEL, INITRD, SEED, RESOLVER] {
        sandbox.allow_file(name, Access::Read);
    }
    if accelerator == Accelerator::Kvm {
        sandbox.allow_file("/dev/kvm", Access::Write);
        sandbox.allow_file("/dev/vhost-net", Access::Write);
    }
    for name in [QMP, SERIAL, VNC, GUEST_AGENT, INCOMING] {
        sandbox.allow_listening(name);
    }
    // Any slot may get a disk while the guest runs.
    for name in (0..=u8::MAX.into()).map(disk_name).chain([VARIABLES, TPM, OUTGOING].map(String::from)) {
        sandbox.allow_connecting(name);
    }
    sandbox.allow_network(nat);
    let mut taps = BTreeMap::new();
    for (slot, net) in start.hardware.net_slots() {
        if let Some(port) = Port::of(start.incarnation, slot, net) {
            sandbox.pass(taps.entry(slot).or_insert(taps::create(&port.name)?));
        }
    }
    let numbers = taps.iter().map(|(slot, tap)| (*slot, tap.as_raw_fd())).collect();
    sandbox.command().args(arguments(start, accelerator, is_incoming, &numbers));
    // QEMU inherits the lock of this run as its standard input.
    sandbox.command().stdin(Stdio::inherit()).stderr(Stdio::piped());
    sandbox.end_with_thread();
    let child = sandbox.spawn().map_err(failed)?;
    match identity.user_id() {
        Some(user_id) => tracing::info!(user_id, "QEMU runs as a user of its own"),
        None => tracing::info!("QEMU keeps the user of this process, which may not give it another one"),
    }
    Ok((child, identity))
}
