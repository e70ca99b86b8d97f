"""Writes as many guests do, each with a connection and an image of its own, until standard input ends.

usage: outage.py MONITORS KEYRING GUESTS

It has no ceph.conf, like QEMU under Proxmox. It prints `ready`, and at the end the longest write in milliseconds.
"""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import rados
import rbd

OBJECT_BYTES = 4 << 20
OBJECTS = 16
BLOCK_BYTES = 4096

monitors, keyring, guests = sys.argv[1:]
ended = threading.Event()


def block(number):
    return bytes([number % 251]) * BLOCK_BYTES


def open_image(guest):
    settings = {'mon_host': monitors, 'keyring': keyring, 'rbd_cache': 'false'}
    cluster = rados.Rados(rados_id='hv', conf=settings)
    cluster.connect()
    assert float(cluster.conf_get('mon_client_ping_timeout')) == 3, 'the monitors have not sent their settings'
    pool = cluster.open_ioctx('vms')
    rbd.RBD().create(pool, f'disk-{guest}', OBJECTS * OBJECT_BYTES)
    image = rbd.Image(pool, f'disk-{guest}')
    for number in range(OBJECTS):
        image.write(block(0), number * OBJECT_BYTES)
    return image


def longest_write(image):
    longest = number = 0
    last = None
    # One more round over all objects, so that each guest meets the dead OSD.
    while last is None or number < last:
        number += 1
        offset = number % OBJECTS * OBJECT_BYTES
        begun = time.monotonic()
        image.write(block(number), offset)
        longest = max(longest, time.monotonic() - begun)
        assert image.read(offset, BLOCK_BYTES) == block(number)
        if last is None and ended.wait(0.1):
            last = number + OBJECTS
    image.close()
    return longest


with ThreadPoolExecutor(int(guests)) as threads:
    images = [open_image(guest) for guest in range(int(guests))]
    results = threads.map(longest_write, images)
    print('ready', flush=True)
    sys.stdin.read()
    ended.set()
    print(round(max(results) * 1000))
