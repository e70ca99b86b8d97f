"""Drives the RBD drivers of Glance and Cinder as their services do. `tests/run/openstack` makes the cluster."""

import contextlib
import io
import os
import time
import uuid

import glance_store
import pytest
import rados
import rbd
from cinder import objects
from oslo_config import cfg

CONF = os.environ["CEPH_CONF"]
DATA = os.urandom(9 << 20)
GIB = 1 << 30


@pytest.fixture(scope="module")
def glance():
    conf = cfg.ConfigOpts()
    conf([])
    glance_store.register_opts(conf)
    settings = {"stores": ["rbd"], "default_store": "rbd", "rbd_store_user": "glance", "rbd_store_ceph_conf": CONF}
    for name, value in settings.items():
        conf.set_override(name, value, "glance_store")
    glance_store.create_stores(conf)
    return conf


@pytest.fixture(scope="module")
def cinder():
    # The modules of the driver need these types when they are loaded.
    objects.register_all()
    from cinder.common import config
    from cinder.volume import configuration, driver
    from cinder.volume.drivers.rbd import RBD_OPTS, RBDDriver

    config.CONF([], project="cinder")
    backend = configuration.Configuration(RBD_OPTS + driver.volume_opts, config_group="ceph")
    for name, value in {"rbd_pool": "volumes", "rbd_user": "cinder", "rbd_ceph_conf": CONF}.items():
        config.CONF.set_override(name, value, "ceph")
    result = RBDDriver(configuration=backend)
    result.do_setup(None)
    result.check_for_setup_error()
    return result


@contextlib.contextmanager
def pool(name, user="cinder"):
    with rados.Rados(conffile=CONF, rados_id=user) as cluster, cluster.open_ioctx(name) as ioctx:
        yield ioctx


@contextlib.contextmanager
def disk(volume):
    with pool("volumes") as ioctx, rbd.Image(ioctx, volume.name) as image:
        yield image


def content(volume):
    with disk(volume) as image:
        return image.read(0, len(DATA))


def new_volume(size=1):
    return objects.Volume(
        id=str(uuid.uuid4()), _name_id=None, size=size, encryption_key_id=None, volume_type=None, volume_type_id=None,
        multiattach=False, provider_location=None, use_quota=True,
    )


def upload(glance, size=len(DATA)):
    return glance_store.add_to_backend_with_multihash(glance, str(uuid.uuid4()), io.BytesIO(DATA), size, "sha256")[0]


def await_empty(name):
    deadline = time.monotonic() + 200
    with pool(name) as ioctx:
        assert rbd.RBD().list(ioctx) == []
        while list(rbd.RBD().trash_list(ioctx)):
            assert time.monotonic() < deadline
            time.sleep(1)


@pytest.mark.parametrize("size", [len(DATA), 0])
def test_glance_stores_an_image_of_known_or_unknown_size(glance, size):
    url = upload(glance, size)
    assert b"".join(glance_store.get_from_backend(url)[0]) == DATA
    glance_store.delete_from_backend(url)
    await_empty("images")


def test_cinder_reports_space_and_the_usual_port(cinder):
    assert cinder.get_volume_stats(refresh=True)["free_capacity_gb"] > 1
    assert "3300" in cinder.initialize_connection(new_volume(), None)["data"]["ports"]


def test_a_volume_outlives_the_image_that_it_was_cloned_from(glance, cinder):
    url, volume = upload(glance), new_volume()
    assert cinder.clone_image(None, volume, (url, None), {"disk_format": "raw"}, None)[1]
    glance_store.delete_from_backend(url)
    assert content(volume) == DATA
    cinder.delete_volume(volume)
    await_empty("images")


def test_snapshots_clones_and_growth(cinder):
    source, restored, clone = new_volume(), new_volume(), new_volume(2)
    cinder.create_volume(source)
    with disk(source) as image:
        image.write(DATA, 0)
    snapshot = objects.Snapshot(id=str(uuid.uuid4()), volume=source, volume_id=source.id, volume_size=1, use_quota=True)
    cinder.create_snapshot(snapshot)
    with disk(source) as image:
        image.write(b"later", 0)
    cinder.create_volume_from_snapshot(restored, snapshot)
    cinder.create_cloned_volume(clone, source)
    cinder.revert_to_snapshot(None, source, snapshot)
    cinder.extend_volume(restored, 3)
    assert content(source) == DATA
    cinder.delete_snapshot(snapshot)
    cinder.delete_volume(source)
    for volume, data, size in [(restored, DATA, 3), (clone, b"later" + DATA[5:], 2)]:
        with disk(volume) as image:
            assert (image.read(0, len(DATA)), image.size()) == (data, size * GIB)
        cinder.delete_volume(volume)
    # After a plain removal of a clone, this Cinder does not look at its deleted source, also on Ceph.
    with pool("volumes") as ioctx, rbd.Image(ioctx, f"{source.name}.deleted") as image:
        assert (rbd.RBD().list(ioctx), image.list_children()) == ([image.get_name()], [])


@pytest.mark.parametrize("user, name", [("cinder", "images"), ("glance", "volumes")])
def test_a_key_writes_only_its_pools(user, name):
    with pool(name, user) as ioctx, pytest.raises(rbd.PermissionError):
        rbd.RBD().create(ioctx, "foreign", GIB)
