"""A cluster of cairn with the pool `p`."""

import contextlib
import json
import os

from machine import WORK, Failure, background, fill_holes, run, wait_for


class Cairn:
    """On loopback. Recoveries concern osd.2."""

    def __init__(self, name, program, osds, osd_mib, has_read_cache):
        self.name, self.program, self.osd_size = name, program, f"{osd_mib}MiB"
        self.osds, self.has_read_cache = osds, has_read_cache
        self.new_osd = ["--no-encryption"] if name == "plain" else []
        self.store = self.directory(0) / "osd.0/store"
        self.start()
        for osd in range(osds):
            self.prepare(osd)
        self.run("pool", "rm", "vms", "--confirm", "vms")
        self.run("pool", "create", "p", "--pg-num", 32, *(["--size", 1, "--min-size", 1] if osds == 1 else []))
        self.flag("noscrub", True)
        # Older builds have no balancer.
        if "balancer" in self.run("--help"):
            self.run("balancer", "off")
            self.run("pool", "set", "p", "autoscale", "false")
        if name == "coded":
            self.run("pool", "set", "p", "coding", "4+2")
            self.run("pool", "set", "p", "coding_eager", "on")
        wait_for("clean PGs", self.is_clean)

    def wait_until_folded(self) -> None:
        """Reads are then cold, and no other system is measured beside a fold."""
        wait_for("the end of folding", lambda: "is done" in self.run("df"), every=1)

    def start(self):
        self.local(0, "up", "--detach", "--mons", 1, "--osds", self.osds, "--osd-size", self.osd_size, *self.new_osd)

    def prepare(self, osd: int) -> None:
        """Restarts an OSD with the chosen settings, on a file that is written in full like those of the peers."""
        self.local(osd, "dev", "stop", f"osd.{osd}")
        directory = self.directory(osd) / f"osd.{osd}"
        if self.osds > 1:
            fill_holes(directory / "store")
        settings = directory / "daemon.toml"
        if not self.has_read_cache and "\nread_cache_bytes" not in settings.read_text():
            settings.write_text(settings.read_text().replace("[osd]\n", "[osd]\nread_cache_bytes = 0\n"))
        self.local(osd, "dev", "start", f"osd.{osd}")

    def directory(self, host):
        return WORK / self.name

    def on(self, host):
        return ["env", f"CAIRN_CONF={self.directory(host)}/cairn.toml"]

    def command(self, *arguments):
        return [*self.on(0), self.program, *arguments]

    def run(self, *arguments):
        return run(*self.command(*arguments))

    def local(self, host, *arguments):
        return run(*self.on(host), self.program, *arguments, "--dir", self.directory(host))

    def query(self, *arguments):
        return json.loads(self.run(*arguments, "--format", "json"))

    def create(self, image, mib):
        self.run("image", "create", f"p/{image}", "--size", f"{mib}MiB")

    def remove(self, image):
        self.run("image", "rm", "--now", f"p/{image}")

    def snapshot(self, image: str) -> None:
        self.run("image", "snap", "create", f"p/{image}@base")

    def remove_snapshot(self, image: str) -> None:
        self.run("image", "snap", "rm", f"p/{image}@base")

    def clone(self, parent: str, image: str, mib: int) -> None:
        self.run("image", "clone", f"p/{parent}@base", f"p/{image}")

    @contextlib.contextmanager
    def serving(self, protocol, image):
        socket, log = WORK / f"{image}.sock", WORK / f"{image}.log"
        socket.unlink(missing_ok=True)
        with background(*self.command(protocol, "serve", f"p/{image}", "--socket", socket), output=log) as gateway:
            wait_for("the gateway", lambda: socket.exists() or gateway.poll() is not None, every=0.01)
            if gateway.poll() is not None:
                raise Failure(f"the gateway ended: {log.read_text()}")
            yield socket

    @contextlib.contextmanager
    def fio(self, image):
        with self.serving("nbd", image) as socket:
            yield ["--ioengine=nbd", f"--uri=nbd+unix:///?socket={socket}"]

    def flag(self, name, is_set):
        self.run("osd", "set" if is_set else "unset", name)

    def mark_down(self):
        self.run("osd", "down", 2)

    def is_up(self):
        return all(osd["up"] for osd in self.query("osd", "ls")["osds"])

    def is_clean(self):
        pgs = self.query("pg", "ls")
        return pgs and all(pg["state"] == "active+clean" and len(pg["acting"]) == min(3, self.osds) for pg in pgs)

    def empty_osd(self):
        self.local(2, "dev", "stop", "osd.2")
        wait_for("osd.2 to be down", lambda: not self.is_up())
        self.run("osd", "destroy", 2, "--yes")
        (self.directory(2) / "osd.2/store").unlink(missing_ok=True)
        self.local(2, "osd", "create", "--id", 2, "--size", self.osd_size, *self.new_osd)
        self.prepare(2)

    @contextlib.contextmanager
    def progress(self):
        """Yields a function whose value changes while OSDs recover."""
        log = WORK / "recovered.log"
        with background(*self.on(0), os.environ["CAIRN_PROGRAM"], "bench", "recovered", output=log) as watcher:

            def printed():
                if watcher.poll() is not None:
                    raise Failure(f"`cairn bench recovered` ended: {log.read_text()[-300:]}")
                return log.stat().st_size

            wait_for("the counters of the OSDs", printed, every=0.01)
            yield printed


class CairnOnHosts(Cairn):
    """On three hosts in network namespaces. Clients run on the first."""

    def start(self):
        # The names of the namespaces then end with the script's mounts.
        if "comparison /run/netns" not in run("cat", "/proc/mounts"):
            run("mount", "--mkdir", "-t", "tmpfs", "comparison", "/run/netns")
        switch = f"{self.name}-switch"
        run("ip", "link", "add", switch, "up", "type", "bridge")
        for host in range(3):
            name, address = f"{self.name}{host}", f"10.77.0.{host + 1}"
            for step in (
                f"netns add {name}",
                f"link add {name} up master {switch} type veth peer name eth0 netns {name}",
                f"-n {name} address add {address}/24 dev eth0",
                f"-n {name} link set eth0 up",
                f"-n {name} link set lo up",
            ):
                run("ip", *step.split())
            how = ["join", self.query("node", "invite", "--dir", self.directory(0))["join"]] if host else ["init"]
            self.local(host, "node", *how, "--name", name, "--address", address, "--detach")
        for host in range(3):
            self.local(host, "osd", "create", "--size", self.osd_size, *self.new_osd)
        wait_for("the first pool", lambda: self.query("pool", "ls"))

    def directory(self, host):
        return WORK / f"{self.name}{host}"

    def on(self, host):
        return ["nsenter", f"--net=/run/netns/{self.name}{host}", *super().on(host)]
