//! A long link between two groups of [`Host`]s, which delays and counts the frames of their public network.
//!
//! Not every kernel has netem, so threads carry the frames between two TAP devices.

use super::hosts::{Host, Network, ip};
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::{scope, sleep, spawn};
use std::time::{Duration, Instant};

/// Its threads end with the test.
#[derive(Default)]
pub struct Link {
    delay_us: AtomicU64,
    bytes: AtomicU64,
}

fn tap(namespace: &str, name: &str) -> File {
    let open = || {
        let namespace = File::open(format!("/run/netns/{namespace}")).unwrap();
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).unwrap();
        File::options().read(true).write(true).open("/dev/net/tun").unwrap()
    };
    // The device appears in the namespace of the thread that has opened the file.
    let file = scope(|threads| threads.spawn(open).join().unwrap());
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&((libc::IFF_TAP | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: the request has the size and the layout of an `ifreq`.
    assert_eq!(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) }, 0);
    file
}

impl Link {
    /// Moves these machines to a switch of their own, behind the link.
    pub fn to(far: &[Host], delay: Duration) -> Arc<Link> {
        let (link, switch) = (Arc::new(Link::default()), &far[0].switch);
        link.set_delay(delay);
        ip(&format!("-n {switch} link add far type bridge"));
        ip(&format!("-n {switch} link set far up"));
        for host in far {
            ip(&format!("-n {switch} link set {} master far", host.port(Network::Public)));
        }
        let [near, far] = ["br0", "far"].map(|bridge| {
            let end = tap(switch, &format!("{bridge}-end"));
            ip(&format!("-n {switch} link set {bridge}-end txqueuelen 20000 master {bridge} up"));
            end
        });
        link.carry(near.try_clone().unwrap(), far.try_clone().unwrap());
        link.carry(far, near);
        link
    }

    fn carry(self: &Arc<Self>, mut from: File, mut to: File) {
        let (link, (sender, frames)) = (self.clone(), mpsc::channel());
        spawn(move || {
            let mut frame = [0; 2048];
            while let Ok(len) = from.read(&mut frame) {
                link.bytes.fetch_add(len as u64, Relaxed);
                let due = Instant::now() + Duration::from_micros(link.delay_us.load(Relaxed));
                let _ = sender.send((due, frame[..len].to_vec()));
            }
        });
        spawn(move || {
            for (due, frame) in frames {
                sleep(due.saturating_duration_since(Instant::now()));
                let _ = to.write(&frame);
            }
        });
    }

    /// Sets the time that a frame takes in each direction.
    pub fn set_delay(&self, delay: Duration) {
        self.delay_us.store(delay.as_micros() as u64, Relaxed);
    }

    /// Bytes that have crossed in either direction since the last call.
    pub fn take_bytes(&self) -> u64 {
        self.bytes.swap(0, Relaxed)
    }
}
