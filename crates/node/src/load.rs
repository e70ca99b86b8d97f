//! The load and the memory of this machine, as the kernel tells them.

use cairn_mon_api::power::Boot;
use cairn_mon_api::{FileSystem, NodeReport, REPORT_TEXT_LEN_MAX};
use cairn_types::Timestamp;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Returns a report without disks. What cannot be read is 0 or empty.
pub fn report(time: Timestamp) -> NodeReport {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let memory = read("/proc/meminfo");
    let kernel = read("/proc/sys/kernel/osrelease");
    NodeReport {
        time,
        kernel: kernel.trim().chars().filter(char::is_ascii).take(REPORT_TEXT_LEN_MAX).collect(),
        processors: std::thread::available_parallelism().map_or(0, |count| count.get() as u32),
        load_percent: load_percent(&read("/proc/loadavg")),
        memory_bytes: memory_bytes(&memory, "MemTotal:"),
        memory_available_bytes: memory_bytes(&memory, "MemAvailable:"),
        disks: Vec::new(),
        boot: boot(),
        load: None,
        system_disk: None,
        unreachable: Vec::new(),
        best_cpu: None,
        guest_features: Default::default(),
        interfaces: Vec::new(),
        // As proc_pid_exe(5) describes it.
        is_program_replaced: std::fs::read_link("/proc/self/exe")
            .is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)")),
    }
}

/// The current boot of this machine.
pub fn boot() -> Option<Boot> {
    static IS_SERVICE: AtomicBool = AtomicBool::new(false);
    // Only a success is remembered, since `systemctl` may fail on a busy machine.
    if !IS_SERVICE.load(Relaxed) && std::env::var_os("NOTIFY_SOCKET").is_some() {
        IS_SERVICE.store(crate::systemd::runs(std::process::id().cast_signed()), Relaxed);
    }
    let read = |path| std::fs::read_to_string(path).ok();
    Some(Boot {
        id: u128::from_str_radix(&read("/proc/sys/kernel/random/boot_id")?.trim().replace('-', ""), 16)
            .ok()? as u64,
        uptime_s: read("/proc/uptime")?.split('.').next()?.parse().ok()?,
        is_service: IS_SERVICE.load(Relaxed),
    })
}

/// The file system of a directory.
pub fn file_system(dir: &std::path::Path) -> Option<FileSystem> {
    let (space, mut path) = (rustix::fs::statvfs(dir).ok()?, dir.display().to_string());
    path.truncate(path.floor_char_boundary(REPORT_TEXT_LEN_MAX));
    Some(FileSystem {
        path,
        total_bytes: space.f_blocks * space.f_frsize,
        free_bytes: space.f_bavail * space.f_frsize,
    })
}

fn load_percent(loadavg: &str) -> u32 {
    let minute = loadavg.split(' ').next().and_then(|load| load.parse::<f64>().ok());
    minute.map_or(0, |load| (load * 100.0).round() as u32)
}

fn memory_bytes(meminfo: &str, name: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        assert_eq!(load_percent("1.25 0.80 0.50 2/310 4711\n"), 125);
        let meminfo =
            "MemTotal:       16303428 kB\nMemFree:          402944 kB\nMemAvailable:   12000000 kB\n";
        assert_eq!(memory_bytes(meminfo, "MemTotal:"), 16_303_428 << 10);
        assert_eq!(memory_bytes(meminfo, "MemAvailable:"), 12_000_000 << 10);
        assert_eq!((load_percent(""), memory_bytes("", "MemTotal:")), (0, 0));
    }
}
