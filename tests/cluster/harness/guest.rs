//! A guest with Debian's cloud kernel, busybox and a script, all in memory. It runs in QEMU without hardware
//! acceleration. Its only disk is the image under test.

use super::cpio::Cpio;
use super::hosts::Host;
use super::wait::{Wait, next_of};
use super::{Cluster, tools};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

/// Longest wait for the guest. Without hardware acceleration, its kernel alone needs ten seconds to boot.
const PATIENCE: Duration = Duration::from_secs(120);
/// Kernel modules for disks, network cards and the guest agent, the power button and panics, in the order of their
/// dependencies.
const MODULES: [&str; 14] = [
    "virtio_ring",
    "virtio",
    "virtio_pci_modern_dev",
    "virtio_pci_legacy_dev",
    "virtio_pci",
    "virtio_blk",
    "virtio_console",
    "failover",
    "net_failover",
    "virtio_net",
    "button",
    "evdev",
    "pvpanic",
    "pvpanic-mmio",
];
/// Those of Linux's RBD client, with the ciphers of its secure mode.
const RBD_MODULES: [&str; 7] = ["gf128mul", "ghash-generic", "ctr", "gcm", "libcrc32c", "libceph", "rbd"];
/// Prefix of the script's lines on the console.
const MARK: &str = "guest: ";

/// A running guest. It is killed when dropped.
pub struct Guest {
    qemu: Child,
    lines: Receiver<String>,
    /// All console output so far, for the message of a failure.
    console: Vec<String>,
}

impl Guest {
    /// Starts a guest with this disk as `/dev/vda`. The guest runs a shell script and powers off.
    pub fn start(cluster: &Cluster, disk: &str, script: &str) -> Self {
        Guest::with(cluster, &["-drive", &format!("file={disk},format=raw,if=virtio,cache=none")], script)
    }

    /// The same with two processors, a disk of `cairn vhost serve`, and the socket `qmp` in the cluster's directory.
    pub fn by_vhost(cluster: &Cluster, socket: &Path, script: &str) -> Self {
        let socket = format!("socket,id=disk,path={},reconnect=1", socket.display());
        let memory =
            ["-object", "memory-backend-memfd,id=ram,size=256M,share=on", "-machine", "memory-backend=ram"];
        let disk = ["-chardev", &socket, "-device", "vhost-user-blk-pci,chardev=disk", "-smp", "2"];
        let qmp = format!("unix:{},server=on,wait=off", cluster.path("qmp").display());
        Guest::with(cluster, &[&memory[..], &disk, &["-qmp", &qmp]].concat(), script)
    }

    /// Starts a guest without a disk, which has Linux's RBD client and reaches what this machine reaches.
    pub fn with_rbd_client(host: &Host, script: &str) -> Self {
        let network =
            "ip address add 10.0.2.15/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.2.2";
        let initramfs = host.path("initramfs");
        let kernel = write_system_with(&initramfs, &RBD_MODULES, &format!("{network}\n{script}"));
        let hardware = ["-nic", "user,model=virtio-net-pci"];
        Guest::run(host.program("qemu-system-x86_64"), &kernel, &initramfs, &hardware)
    }

    fn with(cluster: &Cluster, hardware: &[&str], script: &str) -> Self {
        let initramfs = cluster.path("initramfs");
        let kernel = write_system(&initramfs, script);
        Guest::run(Command::new("qemu-system-x86_64"), &kernel, &initramfs, hardware)
    }

    /// An `-append` in `hardware` replaces the usual one.
    pub fn run(mut command: Command, kernel: &Path, initramfs: &Path, hardware: &[&str]) -> Self {
        command
            .args(["-accel", "tcg", "-m", "256", "-nodefaults", "-no-reboot", "-display", "none"])
            .args([
                "-serial",
                "stdio",
                "-append",
                "console=ttyS0 no_timer_check panic=-1 panic_on_warn=1 quiet",
            ])
            .arg("-kernel")
            .arg(kernel)
            .arg("-initrd")
            .arg(initramfs)
            .args(hardware)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut qemu = command.spawn().unwrap_or_else(|error| {
            panic!("this test needs `qemu-system-x86_64` ({error}): ./test installs it when run as root")
        });
        let (sender, lines) = mpsc::channel();
        let console = BufReader::new(qemu.stdout.take().unwrap());
        std::thread::spawn(move || {
            for line in console.split(b'\n') {
                let Ok(line) = line else { return };
                let _ = sender.send(String::from_utf8_lossy(&line).trim().to_owned());
            }
        });
        Guest { qemu, lines, console: Vec::new() }
    }

    /// Waits for a line of the script that begins with `what`, and returns the rest of the line.
    #[track_caller]
    pub fn says(&mut self, what: &str) -> String {
        let wait = Wait::begin();
        loop {
            match wait.receive(&self.lines, PATIENCE) {
                Ok(line) => {
                    let said = line.strip_prefix(MARK).and_then(|said| said.strip_prefix(what));
                    let said = said.map(|rest| rest.trim().to_owned());
                    let is_failed = line.starts_with(&format!("{MARK}failed"));
                    self.console.push(line);
                    if is_failed {
                        self.fail("its script failed");
                    }
                    if let Some(said) = said {
                        return said;
                    }
                }
                Err(RecvTimeoutError::Timeout) => self.fail(&format!("{PATIENCE:?} without '{what}'")),
                Err(RecvTimeoutError::Disconnected) => self.fail(&format!("it ended without '{what}'")),
            }
        }
    }

    /// Takes all that the script has said so far, which must have no failure.
    #[track_caller]
    pub fn catch_up(&mut self) {
        self.console.extend(self.lines.try_iter());
        if self.console.iter().any(|line| line.starts_with(&format!("{MARK}failed"))) {
            self.fail("its script failed");
        }
    }

    #[track_caller]
    fn fail(&self, why: &str) -> ! {
        panic!("{why}; its console:\n{}", self.console.join("\n"))
    }

    /// Waits until the guest has powered off.
    #[track_caller]
    pub fn wait(mut self) {
        while next_of(&self.lines, PATIENCE).is_ok() {}
        assert!(self.qemu.wait().unwrap().success());
    }

    /// Ends the guest at once, like a power failure.
    pub fn kill(mut self) {
        self.qemu.kill().unwrap();
        self.qemu.wait().unwrap();
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}

/// Writes the initial file system of a guest that runs a script, and returns the path of its kernel.
pub fn write_system(initramfs: &Path, script: &str) -> PathBuf {
    write_system_with(initramfs, &[], script)
}

fn write_system_with(initramfs: &Path, more_modules: &[&str], script: &str) -> PathBuf {
    let kernel = tools::cached("CAIRN_GUEST_KERNEL", "guest-kernel");
    std::fs::write(initramfs, initial_files(&kernel, &[&MODULES, more_modules].concat(), script)).unwrap();
    kernel.join("vmlinuz")
}

/// The guest's initial file system. `kernel` is the directory with the kernel and its modules.
fn initial_files(kernel: &Path, modules: &[&str], script: &str) -> Vec<u8> {
    let mut files = Cpio::default();
    for directory in ["dev", "proc", "sys", "disk", "tmp"] {
        files.directory(directory);
    }
    let busybox = ["/bin/busybox", "/usr/bin/busybox"].map(Path::new).into_iter().find(|path| path.exists());
    let busybox = busybox.expect("this test needs busybox: ./test installs busybox-static when run as root");
    files.file("bin/busybox", &std::fs::read(busybox).unwrap());
    for module in modules {
        files.file(&format!("modules/{module}.ko"), &module_bytes(kernel, module));
    }
    // Busybox can only create ext2.
    let mkfs = Path::new("/sbin/mke2fs");
    files.same(mkfs);
    files.same(Path::new("/etc/mke2fs.conf"));
    // A statically linked program has no libraries; `ldd` then fails, which is ignored.
    let libraries =
        [busybox, mkfs].map(|program| tools::run("ldd", &[program.to_str().unwrap()]).stdout).concat();
    let libraries = String::from_utf8(libraries).unwrap();
    let libraries: BTreeSet<&str> =
        libraries.split_whitespace().filter(|word| word.starts_with("/lib")).collect();
    for library in libraries {
        files.same(Path::new(library));
    }
    let begin = "#!/bin/busybox sh\n\
        /bin/busybox --install -s /bin\n\
        export PATH=/sbin:/bin\n\
        mount -t devtmpfs dev /dev; mount -t proc proc /proc; mount -t sysfs sys /sys\n";
    let load = modules.iter().map(|module| format!("insmod /modules/{module}.ko\n")).collect::<String>();
    let say = format!("say() {{ echo \"{MARK}$*\"; }}\n");
    files.file("init", format!("{begin}{load}{say}{script}\npoweroff -f\n").as_bytes());
    files.finish()
}

/// The content of a kernel module. Newer Debian releases compress modules, and busybox cannot load those.
fn module_bytes(kernel: &Path, module: &str) -> Vec<u8> {
    let plain = kernel.join(format!("{module}.ko"));
    if plain.exists() {
        return std::fs::read(plain).unwrap();
    }
    let packed = kernel.join(format!("{module}.ko.xz"));
    let output = tools::run("xz", &["-dc", packed.to_str().unwrap()]);
    assert!(output.status.success(), "{}", packed.display());
    output.stdout
}
