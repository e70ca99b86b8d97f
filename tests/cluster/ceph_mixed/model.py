"""Random work on images, each step by librbd or by the native client. A model knows all content.

Arguments: the first seed, the number of seeds, and the steps of each.
"""

import io
import random
import struct
import sys

import rbd
from clients import Native, cairn, export, images, librbd, pool, same

SECTOR, OBJECT, OBJECTS_MAX = 512, 64 << 10, 8
MAPS = rbd.RBD_FEATURE_OBJECT_MAP | rbd.RBD_FEATURE_FAST_DIFF


def resized(data, size):
    return bytearray(data[:size].ljust(size, b"\0"))


def patched(data, diff):
    """Applies a diff in RBD's format 1."""
    stream = io.BytesIO(diff)
    assert stream.readline() == b"rbd diff v1\n"
    while (tag := stream.read(1)) != b"e":
        if tag in (b"f", b"t"):
            stream.read(*struct.unpack("<I", stream.read(4)))
        elif tag == b"s":
            data = resized(data, *struct.unpack("<Q", stream.read(8)))
        else:
            offset, length = struct.unpack("<QQ", stream.read(16))
            data[offset:offset + length] = stream.read(length) if tag == b"w" else bytes(length)
    return data


class Disk:
    def __init__(self, name, data, parent=None, is_deep=True):
        self.name, self.data, self.parent = name, bytearray(data), parent
        self.is_deep, self.is_flat, self.snaps = is_deep, not parent, {}
        # Stays open, so that other clients have to ask it.
        self.writer = None

    def close(self):
        if self.writer:
            self.writer.close()
        self.writer = None


class Model:
    def __init__(self, seed):
        self.random, self.seed, self.log = random.Random(seed), seed, []
        self.disks = [Disk(self.new_name(), bytes(4 * OBJECT))]
        name = self.disks[0].name
        if self.is_native("create"):
            cairn(f"image create vms/{name} --size 256KiB --object-size 64KiB")
        else:
            images.create(pool, name, 4 * OBJECT, order=16, features=self.random.choice([5, 29, 61]))

    def new_name(self):
        return f"n{self.seed}-{len(self.log)}"

    def is_native(self, what):
        client = self.random.choice(["native", "librbd"])
        self.log.append(f"{client}: {what}")
        return client == "native"

    def either(self, disk, line, by_librbd):
        if self.is_native(line):
            cairn(f"image {line}")
        else:
            with librbd(disk.name) as image:
                by_librbd(image)

    def edit(self, disk):
        disk.close()
        disk.writer = (Native if self.is_native(f"open {disk.name}") else librbd)(disk.name)
        self.edit_again(disk)

    def edit_again(self, disk):
        for _ in range(self.random.randint(1, 3) if disk.writer else 0):
            size, unit = min(disk.writer.size(), len(disk.data)), self.random.choice([SECTOR, OBJECT])
            offset = self.random.randrange(0, size, unit)
            length = min(self.random.randrange(unit, OBJECT + 1, unit), size - offset)
            byte = self.random.choice([0, self.random.randint(1, 255), self.random.randint(1, 255)])
            self.log.append(f"  {disk.name}: {length} times {byte} at {offset}")
            disk.data[offset:offset + length] = data = bytes([byte]) * length
            if byte:
                disk.writer.write(data, offset)
            else:
                disk.writer.discard(offset, length)

    def resize(self, disk):
        size = self.random.randint(1, 2 * OBJECTS_MAX) * OBJECT // 2
        line = f"resize vms/{disk.name} --size {size >> 10}KiB --allow-shrink"
        is_native = self.is_native(line)
        # cairn refuses to shrink an image that another client has open.
        if size < len(disk.data) and (is_native or isinstance(disk.writer, Native)):
            disk.close()
        if is_native:
            cairn(f"image {line}")
        else:
            with librbd(disk.name) as image:
                image.resize(size)
        disk.data = resized(disk.data, size)

    def snapshot(self, disk):
        snap = self.new_name()
        self.either(disk, f"snap create vms/{disk.name}@{snap}", lambda image: image.create_snap(snap))
        disk.snaps[snap] = bytes(disk.data)

    def remove_snapshot(self, disk):
        snap = self.random.choice(list(disk.snaps))
        if all(other.parent != snap for other in self.disks):
            self.either(disk, f"snap rm vms/{disk.name}@{snap}", lambda image: image.remove_snap(snap))
            del disk.snaps[snap]

    def roll_back(self, disk):
        snap = self.random.choice(list(disk.snaps))
        disk.close()

        def by_librbd(image):
            # librbd would take an invalid map of the snapshot for a valid one of the image.
            self.rebuild(disk, snap)
            image.rollback_to_snap(snap)

        self.either(disk, f"snap rollback vms/{disk.name}@{snap}", by_librbd)
        disk.data = bytearray(disk.snaps[snap])

    def clone(self, disk):
        snap, name = self.random.choice(list(disk.snaps)), self.new_name()
        line = f"clone vms/{disk.name}@{snap} vms/{name}"
        self.either(disk, line, lambda _: images.clone(pool, disk.name, snap, pool, name, features=61))
        self.disks.append(Disk(name, disk.snaps[snap], snap, is_deep=self.random.random() < 0.6))
        if not self.disks[-1].is_deep:
            self.log.append(f"librbd: no deep-flatten for {name}")
            with librbd(name) as image:
                image.update_features(rbd.RBD_FEATURE_DEEP_FLATTEN, False)

    def flatten(self, disk):
        self.either(disk, f"flatten vms/{disk.name}", lambda image: image.flatten())
        disk.is_flat = True
        disk.parent = None if disk.is_deep else disk.parent

    def toggle_maps(self, disk):
        disk.close()
        with librbd(disk.name) as image:
            for _ in range(self.random.randint(1, 2)):
                is_wanted = not image.features() & MAPS
                self.log.append(f"librbd: maps of {disk.name}: {is_wanted}")
                image.update_features(MAPS, is_wanted)

    def rebuild(self, disk, snap=None):
        disk.close()
        with librbd(disk.name, snapshot=snap) as image:
            if image.flags():
                self.log.append(f"librbd: rebuild {disk.name}@{snap}")
                image.rebuild_object_map()

    def check(self, disk, snap):
        name, data = (f"{disk.name}@{snap}", disk.snaps[snap]) if snap else (disk.name, disk.data)
        same(export(name), data, f"export of {name}")
        with librbd(disk.name, snapshot=snap, read_only=True) as image:
            same(image.read(0, image.size()), data, f"librbd at {name}")
            versions = [*disk.snaps, None]
            if older := versions[: versions.index(snap)]:
                start = self.random.choice(older)
                diff = cairn(f"image export-diff vms/{name} - --from-snap {start}")
                same(patched(disk.snaps[start], diff), data, f"diff of {name} since {start}")
                # librbd compares only a clone's own objects, not how much it shows of its parent.
                if disk is self.disks[0]:
                    # By object maps, librbd forgets what lies behind a smaller snapshot in between, also on Ceph.
                    sizes = [len(disk.snaps[between]) for between in older[older.index(start):]]
                    is_fast = self.random.random() < 0.5 and min(sizes) >= min(sizes[0], len(data))
                    self.check_diff_of_librbd(image, start, resized(disk.snaps[start], len(data)), data, is_fast)

    def check_diff_of_librbd(self, image, start, copy, data, is_fast):
        def changed(offset, length, _):
            copy[offset:offset + length] = data[offset:offset + length]

        image.diff_iterate(0, len(data), start, changed, whole_object=is_fast)
        same(copy, data, f"librbd's diff since {start}, by object maps: {is_fast}")

    def step(self):
        disk = self.random.choice(self.disks[-2:])
        weights = {self.edit: 6, self.edit_again: 4, self.snapshot: 5, self.resize: 2}
        weights |= {self.toggle_maps: 0.5, self.rebuild: 1, self.flatten: 0 if disk.is_flat else 1}
        if disk.snaps:
            weights |= {self.remove_snapshot: 2, self.roll_back: 3, self.clone: 1}
        self.random.choices(list(weights), weights.values())[0](disk)
        self.check(disk, None)

    def run(self, steps):
        try:
            for _ in range(steps):
                self.step()
            for disk in self.disks:
                for snap in disk.snaps:
                    self.check(disk, snap)
        except Exception:
            print(*self.log, f"replay with CAIRN_SEED={self.seed}", sep="\n")
            raise
        finally:
            for disk in self.disks:
                disk.close()


first, count, steps = map(int, sys.argv[1:])
for seed in range(first, first + count):
    Model(seed).run(steps)
print(f"{count} seeds of {steps} steps found no difference")
