"""The OSDs of an installed Vitastor, with durable writes and checksums. Its methods are those of `Cairn`."""

import contextlib
import json
import subprocess
from pathlib import Path
from typing import ContextManager

from machine import WORK, Failure, run, wait_for

DIRECTORY = WORK / "vitastor"
CONF = DIRECTORY / "vitastor.conf"
ETCD, ETCD_PEER = "http://127.0.0.1:12379", "http://127.0.0.1:12380"
CHECKSUMS = ["--data_csum_type", "crc32c", "--csum_block_size", "4096"]
DURABLE = ["--data_io", "directsync", "--disable_data_fsync", "1", "--immediate_commit", "all"]
POOL = {"name": "p", "failure_domain": "osd", "scheme": "replicated", "pg_count": 32}
FLAGS = {"norecover": "no_recovery", "nobackfill": "no_rebalance"}


def etcd(*arguments: str) -> str:
    return str(run("env", "ETCDCTL_API=3", "etcdctl", f"--endpoints={ETCD}", "--command-timeout=60s", *arguments))


def spawn(name: str, *command: object) -> "subprocess.Popen[bytes]":
    """The process ends with the script's namespace."""
    with open(DIRECTORY / f"{name}.log", "a") as log:
        return subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def states() -> list[list[str]]:
    lines = etcd("get", "--prefix", "/vitastor/pg/state/", "--print-value-only").splitlines()
    return [json.loads(line)["state"] for line in lines if line]


class Vitastor:
    def __init__(self, prefix: Path, osds: int, osd_mib: int) -> None:
        engines = [*prefix.glob("lib*/libfio_vitastor.so"), *prefix.glob("lib/*/libfio_vitastor.so")]
        if not engines:
            raise Failure(f"there is no libfio_vitastor.so below {prefix}/lib: install vitastor-fio")
        self.bin, self.engine = prefix / "bin", engines[0]
        # By default it recovers one object at a time, with pauses.
        self.settings = {"immediate_commit": "all", "recovery_queue_depth": 16, "recovery_tune_interval": 0}
        DIRECTORY.mkdir()
        CONF.write_text(json.dumps({"etcd_address": ETCD}))
        urls = [f"--{kind}-client-urls={ETCD}" for kind in ("advertise", "listen")]
        urls += [f"--{kind}-peer-urls={ETCD_PEER}" for kind in ("initial-advertise", "listen")]
        limits = ["--max-txn-ops=100000", "--max-request-bytes=104857600"]
        spawn("etcd", "etcd", f"--data-dir={DIRECTORY}/etcd", f"--initial-cluster=default={ETCD_PEER}", *urls, *limits)
        self.flag("norecover", False)
        monitor = prefix / "lib/vitastor/mon/mon-main.js"
        spawn("mon", "node", monitor, "--config_path", CONF, "--mon_http_ip", "127.0.0.1")
        self.store = DIRECTORY / "osd.0"
        run("truncate", "--size", f"{osd_mib}M", self.store)
        self.osds = [self.start_osd(osd, osd_mib if osds > 1 else 0) for osd in range(osds)]
        pool = {**POOL, "pg_size": osds, "pg_minsize": min(2, osds), "immediate_commit": "all"}
        etcd("put", "/vitastor/config/pools", json.dumps({"1": pool}))
        wait_for("active PGs", self.is_clean)

    def version(self) -> str:
        return str(run(self.bin / "vitastor-osd", "--help")).splitlines()[0]

    def start_osd(self, osd: int, zeroed_mib: int) -> "subprocess.Popen[bytes]":
        file = DIRECTORY / f"osd.{osd}"
        run("dd", "if=/dev/zero", f"of={file}", "bs=1M", f"count={zeroed_mib}", "oflag=direct", "conv=fsync,notrunc")
        layout = run(self.bin / "vitastor-disk", "simple-offsets", "--format", "options", *CHECKSUMS, file).split()
        identity = ["--config_path", CONF, "--osd_num", osd + 1, "--bind_address", "127.0.0.1"]
        return spawn(file.name, self.bin / "vitastor-osd", *identity, *layout, *CHECKSUMS, *DURABLE)

    def cli(self, *arguments: str) -> None:
        run(self.bin / "vitastor-cli", "--config_path", CONF, *arguments)

    def create(self, image: str, mib: int) -> None:
        self.cli("create", "-s", f"{mib}M", image)

    def remove(self, image: str) -> None:
        self.cli("rm", "--matching", image, f"{image}@*")

    def snapshot(self, image: str) -> None:
        self.cli("snap-create", f"{image}@base")

    def remove_snapshot(self, image: str) -> None:
        """It goes with its image, since it would be merged into that first."""

    def clone(self, parent: str, image: str, mib: int) -> None:
        self.cli("create", "-s", f"{mib}M", "--parent", f"{parent}@base", image)

    def fio(self, image: str) -> ContextManager[list[str]]:
        return contextlib.nullcontext([f"--ioengine={self.engine}", f"--conf={CONF}", f"--image={image}", "--direct=1"])

    def flag(self, name: str, is_set: bool) -> None:
        self.settings[FLAGS[name]] = is_set
        etcd("put", "/vitastor/config/global", json.dumps(self.settings))

    def is_up(self) -> bool:
        """Whether the emptied OSD has joined all PGs."""
        return sum("has_degraded" in state and "degraded" not in state for state in states()) == POOL["pg_count"]

    def is_clean(self) -> bool:
        return states().count(["active"]) == POOL["pg_count"]

    def empty_osd(self) -> None:
        self.osds[2].terminate()
        self.osds[2].wait(60)
        self.osds[2] = self.start_osd(2, 256)
