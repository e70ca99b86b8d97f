# shellcheck shell=bash disable=SC2154,SC2034 # shared with needs.sh, cluster.sh and console.sh
# A guest with Ceph's clients, which `rbd-guest-init` runs.

declare -A pids

# The files of Debian 13 that the guest needs.
guest_files() {
  local modules=("$ceph_clients"/usr/lib/modules/*)
  local programs=(/usr/bin/{busybox,rbd} /usr/sbin/{mke2fs,modinfo,modprobe} /usr/lib/systemd/systemd-udevd)
  local version=${modules[0]##*/}
  printf '%s\n' "${programs[@]}" /etc/mke2fs.conf "/usr/lib/modules/$version"/modules.{dep,alias,builtin}.bin
  in_debian_13 ldd "${programs[@]}" | grep -oP '/\S+(?= \()'
  in_debian_13 modprobe -a -S "$version" --show-depends virtio_pci virtio_blk virtio_net ext4 rbd cbc gcm ctr ghash |
    awk '$1 == "insmod" { print $2 }'
}

write_initramfs() {
  local root=$work/root dir
  mkdir -p "$root"/{dev,proc,sys,run,disk,etc/ceph}
  for dir in bin sbin lib lib64; do mkdir -p "$root/usr/$dir" && ln -s "usr/$dir" "$root/$dir"; done
  guest_files | sort -u | in_debian_13 xargs cp --parents -t root
  cp tests/run/rbd-guest-init "$root/init"
  cp "$work"/client/*keyring "$root/etc/ceph/keyring"
  grep -v keyring "$work/client/ceph.conf" >"$root/etc/ceph/ceph.conf"
  (cd "$root" && find . | busybox cpio -o -H newc) >"$work/initramfs"
}

# start_qemu NAME OPTION...
start_qemu() {
  mkfifo "$work/$1"-{console,qmp}.{in,out}
  qemu-system-x86_64 -accel tcg -m 384 -nodefaults -no-reboot -display none -serial "pipe:$work/$1-console" \
    -qmp "pipe:$work/$1-qmp" -kernel "$ceph_clients"/boot/vmlinuz-* -initrd "$work/initramfs" \
    -append "console=ttyS0 no_timer_check panic=-1 panic_on_warn=1 quiet" "${@:2}" &
  pids[$1]=$!
  qmp "$1" qmp_capabilities
}

attach() { exec {keys}>"$work/$1-console.in" {console}<"$work/$1-console.out"; }

# qmp NAME COMMAND [ARGUMENTS] [FILTER]: fails unless the filter is true for the answer.
qmp() {
  local line
  echo "{\"execute\": \"$2\", \"arguments\": {${3:-}}}" | timeout "$PATIENCE" dd of="$work/$1-qmp.in" status=none
  while read -r -t "$PATIENCE" line; do
    case $line in
      *'"error":'* | *'"failed"'*) fail "QEMU $1 answered $2 with $line" ;;
      '{"return":'*) jq -e ".return | ${4:-true}" <<<"$line" >/dev/null && return || return 1 ;;
    esac
  done <>"$work/$1-qmp.out"
  fail "QEMU $1 did not answer $2"
}

stop_qemu() {
  kill "${pids[$1]}"
  wait "${pids[$1]}"
}

# uri client|ceph IMAGE
uri() { echo "rbd:rbd/$2:id=test:conf=$work/$1/ceph.conf"; }
create() { rbd --id test --conf "$work/$1/ceph.conf" create "$2" --size 128; }
drive() { echo "id=disk,file=$(uri "$@"),format=raw,if=virtio,cache=none,discard=unmap,werror=report"; }

boot() {
  start_qemu "$@"
  attach "$1"
  await_guest boot
}

# cairn's own client must find the same files.
check_image() {
  local files=$work/$1.files
  quietly image export "rbd/$1" "$work/$1.raw"
  e2fsck -fn "$work/$1.raw" >"$work/log" 2>&1 || fail "e2fsck of $1: $(cat "$work/log")"
  mkdir "$files"
  debugfs -R "rdump / $files" "$work/$1.raw" 2>/dev/null
  sed "s|/disk|$files|" "$files/sums" | md5sum --check --quiet
  echo "$1 has passed with $(wc -l <"$files/sums") files, at $SECONDS s"
}
