"""A pytest plugin with the tests of Ceph's test_rbd.py that need what cairn refuses. They must fail."""

import pytest

UNSUPPORTED = {
    "test_create_defaults": "image format 1",
    "TestClone::test_flatten_larger_order": "objects of 16 MiB",
    "test_create_group": "groups",
    "test_rename_group": "groups",
    "test_list_groups": "groups",
    "test_list_groups_empty": "groups",
    "test_list_groups_after_removed": "groups",
    "TestGroups": "groups",
    "TestMirroring": "RBD mirroring",
}


def pytest_collection_modifyitems(items):
    for item in items:
        name = item.nodeid.split("::", 1)[1]
        need = UNSUPPORTED.get(name) or UNSUPPORTED.get(name.split("::")[0])
        if need:
            # The failed set-up of this class leaves an image open, and Python then hangs or crashes at its exit.
            run = not name.startswith("TestGroups")
            item.add_marker(pytest.mark.xfail(reason=need, strict=True, run=run))
