//! Whether the machine has a processor to spare.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

struct Processors {
    loadavg: File,
    count: usize,
}

/// With one processor, the peer cannot answer while this thread polls.
static PROCESSORS: LazyLock<Option<Processors>> = LazyLock::new(|| {
    let count = std::thread::available_parallelism().ok()?.get();
    File::open("/proc/loadavg").ok().filter(|_| count > 1).map(|loadavg| Processors { loadavg, count })
});

/// Processors for which no thread is ready. It is negative if threads wait for one, or if that is unknown.
pub(super) fn idle_processors() -> isize {
    let Some(Processors { loadavg, count }) = &*PROCESSORS else { return -1 };
    let mut line = [0; 128];
    let len = loadavg.read_at(&mut line, 0).unwrap_or(0);
    runnable(&line[..len]).map_or(-1, |runnable| count.cast_signed() - runnable.cast_signed())
}

pub(crate) fn is_crowded() -> bool {
    idle_processors() < 0
}

fn runnable(loadavg: &[u8]) -> Option<usize> {
    str::from_utf8(loadavg).ok()?.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}

#[test]
fn the_kernel_tells_how_many_threads_can_run() {
    assert_eq!(runnable(b"28.31 10.39 7.16 5/743 10297\n"), Some(5));
    assert!(runnable(&std::fs::read("/proc/loadavg").unwrap()) >= Some(1));
}
