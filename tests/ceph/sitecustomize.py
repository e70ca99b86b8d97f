"""Makes client.test the default of Ceph's Python module, which takes no name from the environment."""

import rados
import rbd  # noqa: F401 (it must see the original class)


class Rados(rados.Rados):
    def __init__(self, **options):
        if not options.get("rados_id"):
            options.setdefault("name", "client.test")
        super().__init__(**options)


rados.Rados = Rados
