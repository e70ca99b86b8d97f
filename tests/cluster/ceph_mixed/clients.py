"""librbd and the native client on the pool `vms`. Needs CAIRN, and CEPH_CONF with the operator `client.mixed`."""

import os
import socket
import struct
import subprocess
import tempfile

import rados
import rbd

CAIRN = os.environ["CAIRN"]
SETTINGS = {"rbd_cache": "false", "rbd_skip_partial_discard": "false"}
cluster = rados.Rados(conffile=os.environ["CEPH_CONF"], rados_id="mixed", conf=SETTINGS)
cluster.connect()
pool = cluster.open_ioctx("vms")
images = rbd.RBD()


def librbd(name, **options):
    return rbd.Image(pool, name, **options)


def cairn(line, data=None):
    """Runs a command that must succeed, and returns its output."""
    ended = subprocess.run([CAIRN, *line.split()], input=data, capture_output=True)
    assert ended.returncode == 0, f"cairn {line}: {ended.stderr.decode()}"
    return ended.stdout


def refused(line, says):
    ended = subprocess.run([CAIRN, *line.split()], capture_output=True)
    assert ended.returncode != 0 and says in ended.stderr.decode(), f"cairn {line}: {ended.stderr.decode()}"


def export(name):
    return cairn(f"image export vms/{name} -")


def same(found, expected, what):
    if found != expected:
        assert len(found) == len(expected), f"{what}: {len(found)} bytes instead of {len(expected)}"
        at = next(at for at, byte in enumerate(found) if byte != expected[at])
        raise AssertionError(f"{what}: byte {at} is {found[at]} instead of {expected[at]}")


class Native:
    """An image behind `cairn nbd serve`, which keeps its lock. The methods are those of `rbd.Image`."""

    def __init__(self, name):
        with tempfile.TemporaryDirectory() as folder:
            command = [CAIRN, "nbd", "serve", f"vms/{name}", "--socket", f"{folder}/s"]
            self.server = subprocess.Popen(command, stdout=subprocess.PIPE)
            assert self.server.stdout.readline(), f"cannot serve {name}"
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(f"{folder}/s")
        self.socket.recv(18, socket.MSG_WAITALL)
        # Fixed newstyle without padding, and the default export.
        self.socket.sendall(struct.pack(">I8sII", 3, b"IHAVEOPT", 1, 0))
        self.length, _ = struct.unpack(">QH", self.socket.recv(10, socket.MSG_WAITALL))

    def request(self, kind, offset, length, data=b""):
        self.socket.sendall(struct.pack(">IHHQQI", 0x25609513, 0, kind, 0, offset, length) + data)
        _, error, _ = struct.unpack(">IIQ", self.socket.recv(16, socket.MSG_WAITALL))
        assert error == 0, f"NBD request {kind}: {os.strerror(error)}"

    def size(self):
        return self.length

    def write(self, data, offset):
        self.request(1, offset, len(data), data)

    def discard(self, offset, length):
        self.request(4, offset, length)

    def close(self):
        self.socket.close()
        self.server.terminate()
        self.server.communicate()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()
