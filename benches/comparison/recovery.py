"""Recoveries, with the same steps for cairn and Ceph."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from loads import fio, temporary_image, write_strided
from machine import PATIENCE, WORK, Failure, background, network_bytes, wait_for
from options import KIB, MIB

# Seconds without progress before the states of PGs are trusted. cairn's OSDs report them every 2 s.
QUIET = 2.5
# Seconds for which the writer's usual rate is measured, and for which an OSD is down.
PHASE = 2


@contextlib.contextmanager
def flags(cluster, *names):
    with contextlib.ExitStack() as undo:
        for name in names:
            cluster.flag(name, True)
            undo.callback(cluster.flag, name, False)
        yield


@contextlib.contextmanager
def writer(cluster):
    """Writes 4 KiB at depth 1. Afterwards, the yielded list has the end and the length of each write in seconds."""
    writes, log = [], WORK / "writer.log"
    logging = ["--time_based", "--runtime=1h", f"--write_lat_log={WORK}/writer", "--log_unix_epoch=1"]
    with cluster.fio("load") as target, background(*fio(target, "randwrite", 4 * KIB, 1, *logging), output=log) as job:
        yield writes
        if job.poll() is not None:
            raise Failure(f"the writer ended: {log.read_text()[:300]}")
    for line in (WORK / "writer_lat.1.log").read_text().splitlines():
        end_ms, latency_ns = line.split(",")[:2]
        writes.append((int(end_ms) / 1e3, int(latency_ns) / 1e9))


def rate(writes, start, end):
    start = max(start, writes[0][0] - writes[0][1])
    return sum(start <= at < end for at, _ in writes) / (end - start)


def follow(cluster, progress, seen):
    """Waits for the end of a recovery. Returns the times before its first and after its last progress."""
    start = checked = began = time.time()
    end = None
    while time.time() - (end or began) < PATIENCE:
        time.sleep(0.02)
        now, value = time.time(), progress()
        if value != seen:
            seen, end = value, now
        elif end is None:
            start = now
        elif now - end > QUIET and now - checked > 0.5:
            checked = now
            if cluster.is_clean():
                return start, end
    raise Failure(f"recovery made no progress for {PATIENCE:.0f} s")


def beside_writer(writes, usual, start, end):
    meanwhile = rate(writes, start, end)
    slowest = max(latency for at, latency in writes if at >= start and at - latency <= end)
    return {"seconds": end - start, "rate": meanwhile, "kept": meanwhile / usual, "slowest_ms": slowest * 1e3}


def log(cluster, _image_mib):
    with cluster.progress() as progress, writer(cluster) as writes:
        time.sleep(PHASE)
        healthy_until = time.time()
        with flags(cluster, "noup"):
            cluster.mark_down()
            time.sleep(PHASE)
            seen = progress()
        window = follow(cluster, progress, seen)
    return beside_writer(writes, rate(writes, 0, healthy_until), *window)


def missed(cluster, _image_mib):
    with temporary_image(cluster, 4000) as image, cluster.progress() as progress:
        write_strided(cluster, image, 1000, 512 * KIB, 4 * MIB)
        with flags(cluster, "noup"):
            cluster.mark_down()
            write_strided(cluster, image, 1000, 4 * KIB, 4 * MIB)
            seen, before = progress(), network_bytes()
        start, end = follow(cluster, progress, seen)
        return {"seconds": end - start, "moved_mib": (network_bytes() - before) / MIB}


def backfill(cluster, image_mib):
    with writer(cluster) as writes:
        time.sleep(PHASE)
    usual = rate(writes, 0, writes[-1][0])
    with contextlib.ExitStack() as running:
        with flags(cluster, "norecover", "nobackfill"):
            cluster.empty_osd()
            wait_for("the new OSD", cluster.is_up)
            progress = running.enter_context(cluster.progress())
            writes = running.enter_context(writer(cluster))
            # Without a client, recovery would begin at full speed.
            time.sleep(0.3)
            seen, released = progress(), time.time()
        _, end = follow(cluster, progress, seen)
    return {**beside_writer(writes, usual, released, end), "mib_per_s": image_mib / (end - released)}


def rebuild(cluster: Any, image_mib: int) -> dict[str, float]:
    """Follows the bytes on the network, which all systems show alike."""
    with flags(cluster, "norecover", "nobackfill"):
        cluster.empty_osd()
        wait_for("the new OSD", cluster.is_up)
        time.sleep(PHASE)
        before = network_bytes()
        step = image_mib * MIB // 100
        # Data may flow before the second flag is cleared.
        following = ThreadPoolExecutor().submit(follow, cluster, lambda: (network_bytes() - before) // step, 0)
    start, end = following.result()
    return {"seconds": end - start, "mib_per_s": image_mib / (end - start)}
