"""Processes and counters of this machine."""

import contextlib
import errno
import mmap
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

WORK = Path(os.environ["WORK"])
# Longest wait for a command or a condition, seconds.
PATIENCE = float(os.environ.get("PATIENCE", 120))


class Failure(Exception):
    pass


def run(*command, seconds=0):
    """Returns the output of a command that should take about `seconds`."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=seconds + PATIENCE)
    except subprocess.TimeoutExpired:
        raise Failure(f"`{' '.join(words)}` hangs") from None
    if done.returncode:
        raise Failure(f"`{' '.join(words)}` failed: {(done.stderr or done.stdout).strip()[-500:]}")
    return done.stdout


@contextlib.contextmanager
def background(*command, output):
    with open(output, "w") as file:
        process = subprocess.Popen([str(word) for word in command], stdout=file, stderr=file)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(PATIENCE)
        process.kill()


def wait_for(what, holds, every=0.25):
    deadline = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > deadline:
            raise Failure(f"waited {PATIENCE:.0f} s for {what}")
        time.sleep(every)


def wait_for_idle_disks() -> None:
    """A store places logged data after a load, which would slow the next system."""
    def written_kib() -> int:
        return int(dict(map(str.split, Path("/proc/vmstat").read_text().splitlines()))["pgpgout"])

    def is_idle() -> bool:
        before = written_kib()
        time.sleep(0.5)
        return written_kib() - before < 1024

    wait_for("the disks to become idle", is_idle, every=0)


def fill_holes(file: Path) -> None:
    """A first write to a hole also costs a commit of the file system's journal."""
    size, zeros, at = file.stat().st_size, memoryview(mmap.mmap(-1, 4 << 20)), 0
    with open(os.open(file, os.O_WRONLY | os.O_DIRECT), "wb", buffering=0) as out:
        while at < size and (at := out.seek(at, os.SEEK_HOLE)) < size:
            try:
                end = out.seek(at, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                end = size
            while at < end:
                at += os.pwrite(out.fileno(), zeros[:end - at], at)
        os.fsync(out)


def drop_data(store: Path) -> None:
    """Frees all of a store that lies behind its log and its index."""
    size = store.stat().st_size
    start = size // 32 + (1032 << 20)
    run("fallocate", "--punch-hole", "--offset", start, "--length", size - start, store)


def network_bytes():
    """Bytes on the loopback of the script's namespace, and on the links of hosts."""
    rows = (line.replace(":", " ").split() for line in Path("/proc/net/dev").read_text().splitlines()[2:])
    return sum(int(row[1]) for row in rows if not row[0].endswith("-switch"))


def processors():
    """Returns the time, the seconds for which processors were idle, and the number of context switches."""
    rows = {line.split()[0]: line.split()[1:] for line in Path("/proc/stat").read_text().splitlines()}
    idle = sum(map(int, rows["cpu"][3:5])) / os.sysconf("SC_CLK_TCK")
    return time.monotonic(), idle, int(rows["ctxt"][0])


def metered(seconds, command):
    """Runs a load. Returns its output, the busy processors, and the context switches a second.

    Both leave out the start and the end of the program, which would weigh on a short run.
    """
    samples, ended = [processors()], threading.Event()

    def sample():
        while not ended.wait(0.1):
            samples.append(processors())

    threading.Thread(target=sample, daemon=True).start()
    try:
        output = run(*command, seconds=seconds)
    finally:
        ended.set()
    steady = [row for row in samples if 0.3 <= time.monotonic() - row[0] <= seconds]
    if len(steady) < 2:
        raise Failure("the load ended early")
    elapsed, idle, switches = (last - first for first, last in zip(steady[0], steady[-1]))
    return output, os.cpu_count() - idle / elapsed, switches / elapsed
