"""The Ceph that `start_ceph` of tests/run/ceph.sh has started. Its methods are those of `Cairn`."""

import contextlib
import json
import os
import signal
import socket
import struct

from machine import WORK, run, wait_for

DIRECTORY = WORK / "ceph"


def ceph(*arguments):
    return run("ceph", "--id", "test", *arguments)


def admin_socket(osd):
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(30)
    connection.connect(str(DIRECTORY / f"ceph-osd.{osd}.asok"))
    return connection


def ask_osds(count, prefix, **arguments):
    """`ceph daemon` would take a tenth of a second of CPU time for each answer."""
    for osd in range(count):
        with admin_socket(osd) as connection, connection.makefile("rb") as answer:
            connection.sendall(json.dumps({"prefix": prefix, "format": "json", **arguments}).encode() + b"\0")
            yield json.loads(answer.read(int.from_bytes(answer.read(4), "big")))


class Ceph:
    def __init__(self, osds, has_coding):
        self.osds, self.copies, self.image_options = osds, 3, []
        os.environ["CEPH_CONF"] = str(DIRECTORY / "ceph.conf")
        with open(os.environ["CEPH_CONF"], "a") as conf:
            # With its cache, librbd would confirm writes from memory.
            conf.write("\n[client.test]\nrbd_cache = false\nms_client_mode = crc\n")
        # Virtual disks claim to rotate, and Ceph would pause for 0.1 s after each object.
        ceph("config", "set", "osd", "osd_recovery_sleep_hdd", 0)
        ceph("config", "set", "osd", "osd_max_markdown_count", 1000)
        self.flag("noscrub", True)
        if has_coding:
            ceph("osd", "erasure-code-profile", "set", "wide", "k=4", "m=2", "crush-failure-domain=osd")
            ceph("osd", "pool", "create", "data", 32, 32, "erasure", "wide")
            ceph("osd", "pool", "set", "data", "allow_ec_overwrites", "true")
            self.copies, self.image_options = 3 + 6, ["--data-pool", "data"]
            wait_for("clean PGs", self.is_clean)

    def create(self, image, mib):
        run("rbd", "--id", "test", "create", image, "--size", mib, *self.image_options)

    def remove(self, image):
        run("rbd", "--id", "test", "rm", image)

    def snapshot(self, image: str) -> None:
        run("rbd", "--id", "test", "snap", "create", f"{image}@base")
        run("rbd", "--id", "test", "snap", "protect", f"{image}@base")

    def remove_snapshot(self, image: str) -> None:
        run("rbd", "--id", "test", "snap", "unprotect", f"{image}@base")
        run("rbd", "--id", "test", "snap", "rm", f"{image}@base")

    def clone(self, parent: str, image: str, mib: int) -> None:
        run("rbd", "--id", "test", "clone", f"{parent}@base", image, *self.image_options)

    def fio(self, image):
        return contextlib.nullcontext(["--ioengine=rbd", "--clientname=test", "--pool=rbd", f"--rbdname={image}"])

    def flag(self, name, is_set):
        ceph("osd", "set" if is_set else "unset", name)

    def mark_down(self):
        ceph("osd", "down", 2)

    def is_up(self):
        return json.loads(ceph("osd", "stat", "--format", "json"))["num_up_osds"] == self.osds

    def is_clean(self):
        states = [pg["currently"] for answer in ask_osds(self.osds, "dump_pgstate_history") for pg in answer["pgs"]]
        return sum(state.endswith(("/Clean", "/RepNotRecovering")) for state in states) == self.copies * 32

    def empty_osd(self):
        with admin_socket(2) as connection:
            pid, _, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        os.kill(pid, signal.SIGKILL)
        self.mark_down()
        wait_for("the end of osd.2", lambda: not os.path.exists(f"/proc/{pid}"))
        data = DIRECTORY / "osd.2"
        uuid = (data / "fsid").read_text().strip()
        for file in set(data.iterdir()) - {data / "block"}:
            file.unlink()
        run("dd", "if=/dev/zero", f"of={data}/block", "bs=1M", "count=16", "conv=notrunc,fsync")
        run("ceph-osd", "-i", 2, "--mkfs", "--osd-uuid", uuid)
        run("ceph-osd", "-i", 2)

    def progress(self):
        counter = {"logger": "osd", "counter": "recovery_bytes"}
        return contextlib.nullcontext(lambda: list(ask_osds(self.osds, "perf dump", **counter)))
