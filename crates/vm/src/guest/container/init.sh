#!/cairn/bin/busybox sh
# shellcheck shell=dash
# The first process of a container: mounts its root file system. If it ends, the kernel panics and the VM has failed.
set -e
export PATH=/cairn/bin
busybox mkdir -p /dev /proc /sys /root /etc
busybox mount -t proc proc /proc
busybox --install -s /cairn/bin
mount -t devtmpfs dev /dev
mount -t sysfs sys /sys
ln -s /proc/mounts /etc/mtab
for module in /modules/*; do insmod "$module" || true; done

# 1 and 2 say that it has repaired something.
/sbin/e2fsck -p /dev/vda || [ $? -le 2 ] || echo "cairn: the root file system needs e2fsck"
mount -t ext4 -o discard /dev/vda /root
/sbin/resize2fs /dev/vda >/dev/null 2>&1 || echo "cairn: cannot grow the root file system"

mkdir -p /root/dev /root/proc /root/sys /root/run
mount -t tmpfs -o mode=755,nosuid,nodev run /root/run
mkdir -p /root/run/cairn/bin
cp /cairn/bin/busybox /root/run/cairn/bin
find /cairn -maxdepth 1 -type f -exec cp -t /root/run/cairn {} +
for dir in dev sys proc; do /cairn/bin/mount -o move /$dir /root/$dir; done
exec /cairn/bin/switch_root /root /run/cairn/setup
