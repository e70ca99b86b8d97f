//! Creates the taps of a guest, which QEMU may not do itself, and restores one after somebody has deleted it.
//!
//! QEMU cannot give a network card another tap. But its open file outlives the device, and a new device can be created
//! through a copy of the descriptor. The node agent then puts that into its bridge, behind the fence.

use crate::error::StartError;
use crate::firewall::Firewall;
use cairn_conf::Held;
use libc::{Ioctl, c_int, c_short, ifreq};
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};
use std::convert::Infallible;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

/// Shorter than the time after which the agent reports a missing port.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const DEVICE: &str = "/dev/net/tun";

struct Tap {
    file: OwnedFd,
    /// Name and flags.
    device: ifreq,
    /// Bytes before each frame. QEMU sets that when the guest's driver starts, and the device forgets it.
    header_len: c_int,
}

/// # Safety
///
/// `T` must be the type that the kernel reads or writes for this request.
unsafe fn control<T>(file: &OwnedFd, request: Ioctl, value: &mut T) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the caller vouches for the type.
    match unsafe { libc::ioctl(file.as_raw_fd(), request, std::ptr::from_mut(value)) } {
        0.. => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Creates a tap as QEMU would. It lasts until the last copy of the descriptor is closed.
pub(crate) fn create(name: &str) -> Result<OwnedFd, StartError> {
    let create = || {
        let file = std::fs::File::options().read(true).write(true).open(DEVICE)?.into();
        // SAFETY: zeros are a valid `ifreq`.
        let mut device: ifreq = unsafe { std::mem::zeroed() };
        for (to, byte) in device.ifr_name.iter_mut().zip(name.bytes()) {
            *to = byte as libc::c_char;
        }
        device.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as c_short;
        // SAFETY: that is the type of the request.
        unsafe { control(&file, libc::TUNSETIFF, &mut device) }.map(|()| file)
    };
    create().map_err(|source| StartError::Tap { name: name.to_owned(), source })
}

impl Tap {
    fn new(file: OwnedFd) -> io::Result<Tap> {
        // SAFETY: zeros are a valid `ifreq`, and that is the type of the request.
        let device = unsafe {
            let mut device: ifreq = std::mem::zeroed();
            control(&file, libc::TUNGETIFF, &mut device)?;
            // Never take over a device that somebody else has created under this name.
            device.ifr_ifru.ifru_flags |= libc::IFF_TUN_EXCL as c_short;
            device
        };
        let mut tap = Tap { file, device, header_len: 0 };
        tap.read_header_len()?;
        Ok(tap)
    }

    fn read_header_len(&mut self) -> io::Result<()> {
        // SAFETY: the request writes an int.
        unsafe { control(&self.file, libc::TUNGETVNETHDRSZ, &mut self.header_len) }
    }

    /// A bridge ignores a port without a carrier.
    fn set_carrier(&self, is_on: bool) -> io::Result<()> {
        // SAFETY: the request reads an int.
        unsafe { control(&self.file, libc::TUNSETCARRIER, &mut c_int::from(is_on)) }
    }

    /// The new device has no offloads, which suits every guest. It has no carrier, since it has no firewall yet.
    fn restore(&mut self) -> io::Result<()> {
        // SAFETY: the first request takes an `ifreq`, the second an int.
        unsafe {
            control(&self.file, libc::TUNSETIFF, &mut self.device)?;
            self.set_carrier(false)?;
            control(&self.file, libc::TUNSETVNETHDRSZ, &mut self.header_len)
        }
    }
}

// SAFETY: only the pointer in the union of `ifreq` speaks against it, and the union holds flags.
unsafe impl Send for Tap {}

fn taps_of(qemu: &Held) -> io::Result<Vec<Tap>> {
    let (process, mut taps) = (qemu.handle()?, Vec::new());
    for entry in std::fs::read_dir(format!("/proc/{}/fd", qemu.pid))?.flatten() {
        if entry.path().read_link().is_ok_and(|file| file == Path::new(DEVICE))
            && let Ok(number) = entry.file_name().to_string_lossy().parse()
        {
            taps.push(Tap::new(pidfd_getfd(&process, number, PidfdGetfdFlags::empty())?)?);
        }
    }
    Ok(taps)
}

/// Keeps the taps of QEMU in existence. Drop the future when QEMU ends, or they outlive it.
pub(crate) async fn keep(qemu: &Held, firewall: &Firewall) -> Infallible {
    let mut taps = taps_of(qemu).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot watch the guest's ports: a deleted one will not be restored");
        Vec::new()
    });
    // An earlier call may have ended while a tap waited for its firewall.
    let mut has_carrier = false;
    while !taps.is_empty() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for tap in &mut taps {
            // The agent reports a port that stays missing.
            if tap.read_header_len().is_err() && tap.restore().is_ok() {
                tracing::warn!("restored a port of the guest, which something had deleted");
                firewall.lose_tap();
                has_carrier = false;
            }
        }
        // A failure is reported with the next update of the firewall.
        if !has_carrier && firewall.restore().await.is_ok() {
            has_carrier = taps.iter().all(|tap| tap.set_carrier(true).is_ok());
        }
    }
    std::future::pending().await
}
