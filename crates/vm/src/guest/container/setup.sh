#!/run/cairn/bin/busybox sh
# shellcheck shell=dash
# Does for a template what LXC would do, and starts its init. Goes on after errors: a full disk must still boot.
own=/run/cairn
kept=/var/lib/cairn-guest
system_path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH=$own/bin:$system_path
$own/bin/busybox --install -s $own/bin

# put FILE: replaces it, also if it is a link.
put() { cat >"$1.new" && mv -f "$1.new" "$1"; }

mount_modules() {
  local dir
  dir=/lib/modules/$(uname -r)
  mkdir -p "$dir" && mount -t ext4 -o ro "$(findfs LABEL=cairn-modules)" "$dir"
  [ -x /sbin/modprobe ] || echo $own/bin/modprobe >/proc/sys/kernel/modprobe
}

# Runs at the first start, and at that of each clone.
set_identity() {
  # An imported container stays the machine that it was.
  if [ ! -e $own/in-service ]; then
    put /etc/machine-id <$own/instance
    rm -f /etc/ssh/ssh_host_*_key /etc/ssh/ssh_host_*_key.pub /var/lib/dbus/machine-id /var/lib/systemd/random-seed
  fi
  if [ -x /usr/sbin/sshd ]; then ssh-keygen -A || return; fi
  if [ ! -e $kept/instance ]; then
    [ ! -d /etc/network ] || printf 'auto lo\niface lo inet loopback\n' | put /etc/network/interfaces
    [ ! -e /etc/inittab ] || sed -i '/getty/s/^/#/' /etc/inittab
  fi
  sync
  put $kept/instance <$own/instance
}

set_name() {
  hostname -F $own/hostname
  cmp -s $own/hostname /etc/hostname && return
  [ -s /etc/hosts ] || printf '127.0.0.1 localhost\n::1 localhost\n' >/etc/hosts
  { grep -v '^127\.0\.1\.1[[:space:]]' /etc/hosts; echo "127.0.1.1 $(hostname)"; } | put /etc/hosts
  put /etc/hostname <$own/hostname
}

# Keys that were added inside stay.
set_keys() (
  file=/root/.ssh/authorized_keys
  cmp -s $own/keys $kept/keys && return
  umask 077
  mkdir -p /root/.ssh && touch $file $kept/keys
  { awk -v file=$file 'FILENAME != file { ours[$0] = 1; next } !($0 in ours)' $kept/keys $own/keys $file; cat $own/keys; } |
    put $file && put $kept/keys <$own/keys
)

set_network() {
  local path card mac value
  ip link set lo up
  [ ! -s $own/resolv.conf ] || put /etc/resolv.conf <$own/resolv.conf
  for path in /sys/class/net/eth*; do
    [ -e "$path" ] || continue
    card=${path##*/}
    read -r mac <"$path/address"
    ip link set "$card" up
    if [ -s "$own/$mac.addresses" ]; then
      while read -r value; do ip address add "$value" dev "$card"; done <"$own/$mac.addresses"
      while read -r value; do ip route add default via "$value" dev "$card"; done <"$own/$mac.gateways"
    fi
    if grep -qx dhcp "$own/$mac.dynamic"; then
      udhcpc -b -t 3 -T 1 -A 5 -i "$card" -x "hostname:$(hostname)" -s $own/dhcp
    fi
  done
}

# The template's own services would compete for the cards, the console and the agent's port.
mask_services() {
  local unit
  mkdir -p /run/systemd/system /run/systemd/network /run/NetworkManager/conf.d
  printf '[Match]\nName=eth*\n[Link]\nUnmanaged=yes\n' >/run/systemd/network/00-cairn.network
  printf '[keyfile]\nunmanaged-devices=interface-name:eth*\n' >/run/NetworkManager/conf.d/cairn.conf
  for unit in serial-getty@ttyS0 getty@tty1 container-getty@1 console-getty qemu-guest-agent systemd-networkd-wait-online; do
    ln -s /dev/null /run/systemd/system/$unit.service
  done
}

# script FILE COMMAND
script() { printf '#!%s\nexport PATH=%s HOME=/root\n%s\n' $own/bin/sh $system_path "$2" >"$1" && chmod +x "$1"; }

start_services() {
  mkdir -p $own/acpi/PWRF
  # SIGRTMIN+4 powers systemd off. It needs no D-Bus, and may be repeated.
  script $own/acpi/PWRF/00000080 "if [ -S /run/systemd/private ]; then kill -38 1; else /sbin/poweroff || $own/bin/poweroff; fi"
  script $own/shell 'cd; [ -x /bin/bash ] && exec /bin/bash -l; exec /bin/sh -l'
  setsid acpid -d -c $own/acpi -p $own/acpi/pid &
  setsid $own/agent &
  setsid sh -c "while true; do getty -L -n -i -l $own/shell 115200 ttyS0 vt220; sleep 1; done" &
  # For the web UI.
  setsid sh -c "while [ -c /dev/tty1 ]; do getty -n -i -l $own/shell 0 tty1 linux; sleep 1; done" &
}

mkdir -p /etc $kept
mount_modules
set_name
cmp -s $own/instance $kept/instance || set_identity
set_keys
set_network
mask_services
sync
start_services </dev/null >/dev/null 2>&1
PATH=$system_path
exec /sbin/init
