"""A pytest plugin with the tests of Ceph's test_rbd.py that need what cairn refuses. They must fail."""

import pytest

UNSUPPORTED = {
    "test_create_defaults": "image format 1",
    "TestClone::test_flatten_larger_order": "objects of 16 MiB",
    "TestMirroring": "RBD mirroring",
}


def pytest_collection_modifyitems(items):
    for item in items:
        name = item.nodeid.split("::", 1)[1]
        need = UNSUPPORTED.get(name) or UNSUPPORTED.get(name.split("::")[0])
        if need:
            item.add_marker(pytest.mark.xfail(reason=need, strict=True))
