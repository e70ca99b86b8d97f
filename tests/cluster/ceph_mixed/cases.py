"""One image, used by librbd and by the native client. Arguments select cases by name."""

import json
import subprocess
import sys
import traceback
import unittest

import rados
import rbd
from clients import Native, cairn, cluster, export, images, librbd, pool, refused, same

OBJECT = 64 << 10
A, B, ZEROS = b"A" * 4096, b"B" * 4096, bytes(4096)
MAPS = rbd.RBD_FEATURE_OBJECT_MAP | rbd.RBD_FEATURE_FAST_DIFF
CASES = {}
raises = unittest.TestCase().assertRaises


def case(function):
    CASES[function.__name__] = function


def create(name):
    """Creates a native image whose second object begins with A."""
    cairn(f"image create vms/{name} --size 256KiB --object-size 64KiB")
    with Native(name) as image:
        image.write(A, OBJECT)


def create_by_librbd(name, where=pool, **options):
    images.create(where, name, 4 * OBJECT, order=16, **options)
    with rbd.Image(where, name) as image:
        image.write(A, OBJECT)


def snap(name):
    cairn(f"image snap create vms/{name}")


def clone(name, **options):
    """Creates NAME as a clone of NAME-parent@s."""
    create(f"{name}-parent")
    snap(f"{name}-parent@s")
    images.clone(pool, f"{name}-parent", "s", pool, name, **options)


def has(name, expected):
    """Checks the start of the second object with both clients."""
    same(export(name)[OBJECT:][:4096], expected, f"export of {name}")
    name, _, snapshot = name.partition("@")
    with librbd(name, snapshot=snapshot or None, read_only=True) as image:
        same(image.read(OBJECT, 4096), expected, f"librbd at {name}@{snapshot}")


def discarded(name, client):
    create(name)
    snap(f"{name}@s")
    with client(name) as image:
        image.discard(OBJECT, OBJECT)


def check_backup(name, start, expected):
    snap(f"{name}@end")
    cairn(f"image create vms/{name}-copy --size 256KiB")
    for diff in (f"{start} -", f"end - --from-snap {start}"):
        cairn(f"image import-diff - vms/{name}-copy", cairn(f"image export-diff vms/{name}@{diff}"))
    has(f"{name}-copy", expected)


@case
def plain(name):
    create(name)
    with librbd(name) as image:
        image.create_snap("s")
        image.write(B, OBJECT)
    has(f"{name}@s", A)
    has(name, B)


@case
def native_discard(name):
    discarded(name, Native)
    check_backup(name, "s", ZEROS)
    cairn(f"image snap rollback vms/{name}@s")
    has(name, A)


@case
def default_features(name):
    create_by_librbd(name)
    with Native(name) as image:
        image.write(B, OBJECT)
    has(name, B)


@case
def diff_after_discard(name):
    discarded(name, librbd)
    check_backup(name, "s", ZEROS)


@case
def rollback_after_discard(name):
    discarded(name, librbd)
    cairn(f"image snap rollback vms/{name}@s")
    has(name, A)


@case
def invalid_map(name):
    create_by_librbd(name, features=5)
    with librbd(name) as image:
        image.update_features(MAPS, True)
    has(name, A)
    with Native(name) as image:
        image.discard(OBJECT, OBJECT)
    has(name, ZEROS)


@case
def data_pool(name):
    cairn("pool create data --pg-num 1")
    cluster.wait_for_latest_osdmap()
    create_by_librbd(name, data_pool="data")
    snap(f"{name}@s")
    with Native(name) as image:
        image.write(B, OBJECT)
    has(f"{name}@s", A)
    has(name, B)
    refused("pool rm data --confirm data", f"the data of image vms/{name}")
    cairn(f"image snap rm vms/{name}@s")
    cairn(f"image rm vms/{name}")
    cairn("image trash purge vms --all")
    cairn("pool rm data --confirm data")


@case
def snapshots_without_the_lock_feature(name):
    create_by_librbd(name, features=1)
    with Native(name) as native, librbd(name) as image:
        image.create_snap("s")
        native.write(B, OBJECT)
        snap(f"{name}@t")
        image.write(A, OBJECT)
    has(f"{name}@s", A)
    has(f"{name}@t", B)


@case
def flatten_with_a_snapshot(name):
    clone(name)
    with librbd(name) as image:
        image.create_snap("t")
        image.flatten()
    cairn(f"image snap rm vms/{name}-parent@s")
    has(f"{name}@t", A)


@case
def librbd_works_for_a_native_client(name):
    clone(name)
    with librbd(name) as image:
        image.write(B, 0)
        snap(f"{name}@s")
        refused(f"image snap create vms/{name}@s", "already has a snapshot")
        cairn(f"image resize vms/{name} --size 1MiB")
        cairn(f"image flatten vms/{name}")
        cairn(f"image snap rm vms/{name}@s")
        assert image.is_exclusive_lock_owner()
        assert (image.size(), image.overlap(), list(image.list_snaps())) == (1 << 20, 0, [])


@case
def manual_lock(name):
    create(name)
    with librbd(name) as image:
        image.lock_exclusive("mine")
    refused(f"image resize vms/{name} --size 1MiB", "manual lock 'mine'")


@case
def discard_in_a_missing_object(name):
    create_by_librbd(name, features=1)
    with librbd(name) as image:
        image.discard(OBJECT // 2, OBJECT // 2 + 4096)
    has(name, ZEROS)


@case
def shrunk_map(name):
    create(name)
    with Native(name) as image:
        image.write(A, 3 * OBJECT)
    cairn(f"image resize vms/{name} --size 64KiB --allow-shrink")
    with librbd(name) as image:
        image.resize(2 * OBJECT)
        assert image.flags() == 0
    has(name, ZEROS)


@case
def large_image(name):
    cairn(f"image create vms/{name} --size 64TiB")
    with librbd(name) as image:
        image.write(A, OBJECT)
        image.create_snap("s")
        image.remove_snap("s")
        assert image.flags() == 0


@case
def large_objects(name):
    with raises(rbd.ArgumentOutOfRange):
        images.create(pool, name, 1 << 30, order=24)


@case
def resize_by_a_native_owner(name):
    create(name)
    with Native(name), librbd(name) as image:
        image.resize(1 << 20)
        with raises(rbd.ReadOnlyImage):
            image.resize(OBJECT)
        with raises(rbd.ReadOnlyImage):
            image.rebuild_object_map()
        assert image.size() == 1 << 20


@case
def snapshot_by_a_native_owner(name):
    clone(name)
    with Native(name) as native, librbd(name) as image:
        image.create_snap("t")
        with raises(rbd.ImageExists):
            image.create_snap("t")
        native.write(B, OBJECT)
        image.flatten()
    cairn(f"image snap rm vms/{name}-parent@s")
    has(f"{name}@t", A)


@case
def diff_after_a_rollback_by_librbd(name):
    create(name)
    with librbd(name) as image:
        image.create_snap("first")
        image.create_snap("unchanged")
        image.write(B, OBJECT)
        image.create_snap("s")
        image.rollback_to_snap("unchanged")
    check_backup(name, "s", A)


@case
def flatten_of_a_marked_object_that_is_missing(name):
    clone(name)
    with Native(name) as image:
        image.discard(OBJECT + 8192, 4096)
    with librbd(name) as image:
        image.flatten()
    has(name, A)


@case
def a_removed_snapshot_goes_with_its_last_clone(name):
    for owner in (Native, librbd):
        name += "x"
        clone(name)
        with owner(f"{name}-parent"), librbd(f"{name}-parent") as parent:
            parent.remove_snap("s")
            has(name, A)
            cairn(f"image flatten vms/{name}")
        assert json.loads(cairn(f"image snap ls vms/{name}-parent --format json")) == []


@case
def clone_of_format_1(name):
    create(name)
    snap(f"{name}@s")
    cairn(f"image snap protect vms/{name}@s")
    subprocess.run(["rbd", "clone", "--rbd-default-clone-format=1", f"vms/{name}@s", f"vms/{name}-c"], check=True)
    refused(f"image snap unprotect vms/{name}@s", f"the clone vms/{name}-c")
    cairn(f"image flatten vms/{name}-c")
    with librbd(name) as image:
        image.unprotect_snap("s")


@case
def snapshots_of_one_moment(name):
    create(name)
    create(f"{name}-2")
    with librbd(name) as first, librbd(f"{name}-2") as second:
        for image in (first, second):
            image.write(B, OBJECT)
        snap(f"{name}@s vms/{name}-2@s")
        first.write(A, OBJECT)
    has(f"{name}@s", B)
    create_by_librbd(f"{name}-3", features=rbd.RBD_FEATURE_LAYERING)
    with librbd(f"{name}-3"):
        refused(f"image snap create vms/{name}@t vms/{name}-3@t", "would not show one moment")
    snap(f"{name}@t vms/{name}-3@t")


@case
def namespaces(name):
    cairn("pool create tenants --pg-num 1")
    cluster.wait_for_latest_osdmap()
    with cluster.open_ioctx("tenants") as tenant:
        images.namespace_create(tenant, "a")
        tenant.set_namespace("a")
        create_by_librbd("disk", tenant)
        with rbd.Image(tenant, "disk"):
            refused("pool rm tenants --confirm tenants", "in use")
        cairn("image snap create tenants/a/disk@s")
        cairn(f"image clone tenants/a/disk@s vms/{name}")
        has(name, A)
        refused("pool rm tenants --confirm tenants", f"clone vms/{name}")
        cairn("image clone tenants/a/disk@s tenants/a/second")
        assert images.list(tenant) == ["disk", "second"]
    refused("image ls tenants/b", "there are 'tenants', 'tenants/a'")
    refused("schedule add tenants/a/disk --every 1h", "namespace")


@case
def rollback_by_librbd_after_a_native_flatten(name):
    clone(name, features=1)
    snap(f"{name}@t")
    cairn(f"image flatten vms/{name}")
    with librbd(name) as image:
        image.rollback_to_snap("t")
    has(name, A)


@case
def striping(name):
    create_by_librbd(name, stripe_unit=4096, stripe_count=2)
    refused(f"image export vms/{name} -", "has features")
    with librbd(name) as image:
        assert (image.stripe_unit(), image.stripe_count()) == (4096, 2)


@case
def migration(name):
    create(f"{name}-old")
    images.migration_prepare(pool, f"{name}-old", pool, name)
    refused(f"image export vms/{name} -", "being migrated")
    images.migration_execute(pool, name)
    images.migration_commit(pool, name)
    has(name, A)


@case
def unfinished(name):
    create(name)
    with librbd(name) as image, rados.WriteOpCtx() as change:
        header = f"rbd_header.{image.id()}"
        # As an import leaves it: 64 KiB objects with the prefix "p".
        note = bytes([1, 1, 22, 0, 0, 0, *bytes(8), 16, *bytes(8), 1, 0, 0, 0]) + b"p"
        pool.clear_omap(change)
        pool.set_omap(change, ("cairn.unfinished",), (note,))
        pool.operate_write_op(change, header)
    listed = json.loads(subprocess.check_output(["rbd", "ls", "-l", "--format=json", "vms"]))
    assert [image["size"] for image in listed if image["image"] == name] == [0]
    with raises(rbd.FunctionNotSupported):
        librbd(name)


def passes(name):
    try:
        CASES[name](name)
    except Exception:
        print(f"{name}: {traceback.format_exc()}", flush=True)
        return False
    return True


results = [passes(name) for name in sys.argv[1:] or CASES]
print(f"{sum(results)} of {len(results)} cases are right")
sys.exit(not all(results))
