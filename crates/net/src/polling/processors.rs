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

/// Whether more threads can run than there are processors, or that is unknown.
pub(crate) fn is_crowded() -> bool {
    let Some(Processors { loadavg, count }) = &*PROCESSORS else { return true };
    let mut line = [0; 128];
    let len = loadavg.read_at(&mut line, 0).unwrap_or(0);
    runnable(&line[..len]).is_none_or(|runnable| runnable > *count)
}

fn runnable(loadavg: &[u8]) -> Option<usize> {
    str::from_utf8(loadavg).ok()?.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}

#[test]
fn the_kernel_tells_how_many_threads_can_run() {
    assert_eq!(runnable(b"28.31 10.39 7.16 5/743 10297\n"), Some(5));
    assert!(runnable(&std::fs::read("/proc/loadavg").unwrap()) >= Some(1));
}
