"""Makes the calls of ceph-csi for a volume, its clone, its snapshot and a restore, and deletes them in every order.

usage: csi.py CLIENT POOL NAMESPACE FIRST, which takes the orders that begin with FIRST
"""

import itertools
import json
import sys
from concurrent.futures import ThreadPoolExecutor

import rados
import rbd

client, pool, namespace, first = sys.argv[1:]
FEATURES = rbd.RBD_FEATURE_LAYERING | rbd.RBD_FEATURE_DEEP_FLATTEN


def derive(parent, child):
    with rbd.Image(ioctx, parent) as image:
        image.create_snap(child)
        rbd.RBD().clone(ioctx, parent, child, ioctx, child, FEATURES)
        image.remove_snap(child)


def delete(name):
    with rbd.Image(ioctx, name) as image:
        image_id = image.id()
        if name.startswith("snapshot"):
            image.remove_snap(name)
    rbd.RBD().trash_move(ioctx, name, 0)
    spec = f"{pool}/{namespace}/{image_id}"
    command = {"prefix": "rbd task add trash remove", "image_id_spec": spec, "format": "json"}
    code, task, remark = cluster.mgr_command(json.dumps(command), b"")
    # go-ceph takes a remark for an error.
    assert (code, remark) == (0, ""), remark
    assert json.loads(task)["refs"]["image_id"] == image_id


def run(number, order):
    source, clone, snapshot, restore = (f"{kind}{number}" for kind in KINDS)
    data = source.encode() * 100
    rbd.RBD().create(ioctx, source, 4 << 20, features=rbd.RBD_FEATURE_LAYERING if number % 2 else None)
    with rbd.Image(ioctx, source) as image:
        image.write(data, 0)
    derive(source, f"{clone}-temp")
    derive(f"{clone}-temp", clone)
    derive(source, snapshot)
    with rbd.Image(ioctx, snapshot) as image:
        image.create_snap(snapshot)
    rbd.RBD().clone(ioctx, snapshot, snapshot, ioctx, restore, FEATURES)
    left = [f"{kind}{number}" for kind in order]
    while left:
        for name in left:
            with rbd.Image(ioctx, name, read_only=True) as image:
                assert image.read(0, len(data)) == data, (order, name)
        if left[0] == clone:
            delete(f"{clone}-temp")
        delete(left.pop(0))


KINDS = ["source", "clone", "snapshot", "restore"]
with rados.Rados(conffile="", rados_id=client) as cluster, cluster.open_ioctx(pool) as ioctx:
    ioctx.set_namespace(namespace)
    with ThreadPoolExecutor(8) as threads:
        runs = [threads.submit(run, *it) for it in enumerate(itertools.permutations(KINDS)) if it[1][0] == first]
        assert len([it.result() for it in runs]) == 6
