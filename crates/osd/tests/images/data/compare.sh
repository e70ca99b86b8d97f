#!/usr/bin/env bash
# Copies images with snapshots from a Ceph cluster to cairn and back, in all formats, and compares them. Both clusters
# need a pool `vms` without the images disk, whole and back.
#
# Usage: CEPH_CONF=FILE CAIRN_CONF=FILE [CAIRN=target/release/cairn] ./compare.sh
set -euo pipefail
cairn=$(realpath "${CAIRN:-$(command -v cairn)}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

cairn() { "$cairn" "$@"; }
same() { # same CEPH-IMAGE CAIRN-IMAGE
  cmp <(rbd export "$1" -) <(cairn image export "$2" -) && echo "same: $1 in Ceph, $2 in cairn"
}

# An odd size, holes, an image that shrinks and grows, and a clone.
truncate -s 25000001 raw
for at in 0 3 4 9 20; do head -c 700000 /dev/urandom | dd of=raw bs=1M seek=$at conv=notrunc status=none; done
rbd import raw vms/disk
rbd snap create vms/disk@one
rbd bench --io-type write --io-pattern rand --io-size 4K --io-total 1M vms/disk >/dev/null
rbd snap create vms/disk@two
rbd snap protect vms/disk@two
rbd resize --allow-shrink --size 10M vms/disk
rbd resize --size 33M vms/disk
rbd bench --io-type write --io-pattern rand --io-size 4K --io-total 1M vms/disk >/dev/null
rbd snap create vms/disk@three

# Diffs, from a file and from a pipe.
cairn image create vms/disk --size 1MiB
rbd export-diff vms/disk@one one.diff
rbd export-diff vms/disk@two --from-snap one two.diff
rbd export-diff vms/disk@three --from-snap two three.diff
cairn image import-diff one.diff vms/disk
cairn image import-diff - vms/disk <two.diff
cairn image import-diff three.diff vms/disk
for snap in one two three; do same vms/disk@$snap vms/disk@$snap; done
rbd merge-diff two.diff three.diff merged
cairn image merge-diff two.diff three.diff merged-here
cmp merged merged-here

# An image with its snapshots.
rbd export --export-format 2 vms/disk disk.image
cairn image import disk.image vms/whole
for snap in one two three; do same vms/disk@$snap vms/whole@$snap; done
same vms/disk vms/whole

# Back: what cairn has written.
cairn bench image vms/disk --workload randwrite --ops 200 --force >/dev/null
cairn image snap create vms/disk@four
cairn image export-diff vms/disk@four --from-snap three - | rbd import-diff - vms/disk
same vms/disk@four vms/disk@four
cairn image clone vms/disk@one vms/back
cairn bench image vms/back --workload randwrite --ops 50 --force >/dev/null
cairn image snap create vms/back@a
cairn image resize vms/back --size 12MiB --allow-shrink
cairn image export --export-format 2 vms/back back.image
rbd import --export-format 2 back.image vms/back
same vms/back@a vms/back@a
same vms/back vms/back
