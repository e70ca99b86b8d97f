"""Runs one load on one system."""

import contextlib
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, Iterator

from machine import WORK, Failure, drop_data, metered, network_bytes, run
from options import MIB, Load

THROUGH_LIBRARY = ("library", "other", "plain", "coded")
# Seconds for a client to start or end.
FLOOD_MARGIN = 1.5


class RawDisk:
    """Images are files beside the stores."""

    def create(self, image, mib):
        run("truncate", "--size", mib * MIB, WORK / image)

    def remove(self, image):
        (WORK / image).unlink()

    def fio(self, image):
        return contextlib.nullcontext(["--ioengine=libaio", "--direct=1", "--sync=dsync", f"--filename={WORK / image}"])


def fio(target, pattern, block_bytes, depth, *more):
    job = [f"--rw={pattern}", f"--bs={block_bytes}", f"--iodepth={depth}", "--randrepeat=0", "--norandommap"]
    job += ["--rwmixread=70"] if pattern == "randrw" else []
    return ["fio", "--output-format=json", "--name=load", "--thread", "--disk_util=0", *target, *job, *more]


def write_strided(cluster, image, count, block_bytes, stride):
    with cluster.fio(image) as target:
        pattern = f"write:{stride - block_bytes}" if stride > block_bytes else "write"
        written = parse(run(*fio(target, pattern, block_bytes, 8, f"--io_size={count * block_bytes}")))["ops"]
    if written != count:
        raise Failure(f"fio made {written} of {count} writes")


def fill_and_drop(cluster: Any, image: str, mib: int) -> None:
    """Writes all of an image, of which the machine keeps at most 2 GiB at a time."""
    with cluster.fio(image) as target:
        for start in range(0, mib, 2048):
            run(*fio(target, "write", MIB, 8, f"--offset={start}m", f"--size={min(2048, mib - start)}m"))
            drop_data(cluster.store)


@contextlib.contextmanager
def temporary_image(cluster, mib):
    cluster.create("temporary", mib)
    try:
        yield "temporary"
    finally:
        cluster.remove("temporary")


@contextlib.contextmanager
def temporary_clone(cluster: Any, mib: int, count: int) -> Iterator[str]:
    """Yields the last of a chain of empty clones, whose first parent is written in full."""
    with contextlib.ExitStack() as stack:
        image: str = stack.enter_context(temporary_image(cluster, mib))
        write_strided(cluster, image, mib, MIB, MIB)
        for number in range(count):
            parent, image = image, f"clone{number}"
            cluster.snapshot(parent)
            stack.callback(cluster.remove_snapshot, parent)
            cluster.clone(parent, image, mib)
            stack.callback(cluster.remove, image)
        yield image


@contextlib.contextmanager
def client(system, cluster, image, load, seconds):
    """Yields the command of a load."""
    _, pattern, block_bytes, depth = load
    duration = f"{seconds * 1000:.0f}ms"
    if system in THROUGH_LIBRARY:
        sizes = ["--block-size", f"{block_bytes // 1024}KiB", "--depth", depth, "--duration", duration]
        # The other build may be older than this option.
        if "--force" in cluster.run("bench", "image", "--help"):
            sizes.append("--force")
        yield cluster.command("bench", "image", f"p/{image}", "--workload", pattern, *sizes, "--format", "json")
    elif system == "vhost":
        with cluster.serving("vhost", image) as socket:
            yield [os.environ["VHOST_LOAD"], socket, pattern, block_bytes, depth, seconds]
    else:
        with cluster.fio(image) as target:
            yield fio(target, pattern, block_bytes, depth, "--time_based", f"--runtime={duration}")


@contextlib.contextmanager
def flood(
    system: str, cluster: Any, image: str, load: Load, seconds: float
) -> Iterator[Callable[[], dict[str, float]]]:
    """Runs a load from before a measurement of `seconds` until after it. The function waits for its rate."""
    with client(system, cluster, image, load, seconds + 2 * FLOOD_MARGIN) as command, ThreadPoolExecutor() as threads:
        output = threads.submit(run, *command, seconds=seconds + 2 * FLOOD_MARGIN)
        time.sleep(FLOOD_MARGIN * 2 / 3)
        yield lambda: {"flood_rate": parse(output.result())["rate"]}


def parse(output):
    # The engines of fio print notes before the document.
    result = json.loads(output[output.index("{"):])
    if "jobs" not in result:
        tail = {key: result["latency"][key] for key in ("p99_us", "p999_us")}
        return {"ops": result["ops"], "rate": result["ops_per_s"], **tail}
    sides = [side for side in map(result["jobs"][0].get, ("read", "write")) if side["total_ios"]]

    def slower_us(percentile: str) -> float:
        return float(max(side["clat_ns"]["percentile"][percentile] for side in sides) / 1000)

    ops, rate = (sum(side[key] for side in sides) for key in ("total_ios", "iops"))
    return {"ops": ops, "rate": rate, "p99_us": slower_us("99.000000"), "p999_us": slower_us("99.900000")}


def measure(system, cluster, image, load, seconds):
    with client(system, cluster, image, load, seconds) as command:
        before = network_bytes()
        output, busy, switches = metered(seconds, command)
        moved = network_bytes() - before
    result = parse(output)
    return {
        **result,
        "cpu_us": busy * 1e6 / result["rate"],
        "switches": switches / result["rate"],
        "network_percent": 100 * moved / (result["ops"] * load.block_bytes),
    }
