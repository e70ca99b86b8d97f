# shellcheck shell=bash disable=SC2154 # needs.sh and cluster.sh set them
# Ceph's clients and daemons for scripts. Each cluster has the pool `rbd` and the key `client.test`.

# isolate SCRIPT [ARGUMENT...]: runs the script again, with a network, mounts and processes of its own. So no client
# finds a Ceph of this machine, and no daemon outlives the script.
isolate() {
  find_program
  (($$ == 1)) || CAIRN_PROGRAM=$program exec unshare --net --pid --kill-child --mount-proc "$@"
  ip link set lo up
}

# start_cairn OSD_MIB: its clients use `$work/client/ceph.conf`.
start_cairn() {
  start_cluster cairn 3 "$1" 32
  await_clean 0,1,2
  quietly pool set p name rbd
  quietly ceph enable
  quietly auth create test --kind operator --ceph --out "$work/client"
}

# start_ceph OSDS OSD_MIB: a real Ceph with up to three replicas. Its clients use `$work/ceph/ceph.conf`.
start_ceph() {
  local dir=$work/ceph address='[v2:127.0.0.2:3301]' fsid osd uuid
  local -x CEPH_CONF=$dir/ceph.conf
  fsid=$(</proc/sys/kernel/random/uuid)
  mkdir "$dir"
  cat >"$CEPH_CONF" <<END
[global]
fsid = $fsid
mon_host = $address
run_dir = $dir
crash_dir = $dir
keyring = $dir/keyring
osd_pool_default_size = $(($1 < 3 ? $1 : 3))
osd_crush_chooseleaf_type = 0
[mon]
mon_data = $dir/mon
log_file = $dir/mon.log
mon_cluster_log_file = $dir/cluster.log
mon_allow_pool_delete = true
mon_data_avail_crit = 0
[osd]
public_addr = 127.0.0.2
cluster_addr = 127.0.0.2
osd_data = $dir/\$name
log_file = $dir/\$name.log
bluestore_block_size = $(($2 * MIB))
END
  {
    ceph-authtool --create-keyring "$dir/keyring" --gen-key -n mon. --cap mon 'allow *'
    ceph-authtool "$dir/keyring" --gen-key -n client.test --cap mon 'allow *' --cap osd 'allow *'
    monmaptool --create --fsid "$fsid" --enable-all-features --addv a "$address" "$dir/monmap"
    ceph-mon --mkfs -i a --monmap "$dir/monmap"
    ceph-mon -i a
    for ((osd = 0; osd < $1; osd++)); do
      uuid=$(</proc/sys/kernel/random/uuid)
      mkdir "$dir/osd.$osd"
      # Like a disk, the file then allocates nothing during writes.
      dd if=/dev/zero of="$dir/osd.$osd/block" bs=1M count="$2" conv=fsync status=none
      ceph --id test osd new "$uuid" "$osd"
      ceph --id test auth get-or-create "osd.$osd" mon 'allow profile osd' osd 'allow *' >>"$dir/keyring"
      ceph-osd -i "$osd" --mkfs --osd-uuid "$uuid" 2>&1
      ceph-osd -i "$osd" 2>&1
    done
    ceph --id test osd pool create rbd 32 2>&1
    await "the OSDs of Ceph" are_ceph_osds_up
    timeout "$PATIENCE" rbd --id test pool init rbd
  } >"$dir/start.log"
}

are_ceph_osds_up() { ceph --id test osd stat --format json | jq -e '.num_up_osds == .num_osds'; }

# Prepares `in_debian_13`. The mounts end with the script's namespace, and keep the cached system unchanged.
mount_clients() {
  local dir
  for dir in run tmp var/{cache,lib,log} etc/libvirt; do mount --mkdir -t tmpfs none "$ceph_clients/$dir"; done
  for dir in dev proc sys; do mount --rbind "/$dir" "$ceph_clients/$dir"; done
  mkdir "$ceph_clients"/{run/work,var/log/libvirt}
  mount --bind "$work" "$ceph_clients/run/work"
  sed "s|$work|/run/work|" "$work/client/ceph.conf" >"$work/inside.conf"
}

# Runs a command among the clients of Debian 13, where `$work` is the current directory.
in_debian_13() {
  chroot "$ceph_clients" /usr/bin/env -i -C /run/work PATH=/usr/sbin:/usr/bin CEPH_CONF=/run/work/inside.conf \
    CEPH_ARGS='--id test' "$@"
}

# check_parts ALL PART...
check_parts() {
  local part
  for part in "${@:2}"; do [[ " $1 " == *" $part "* ]] || fail "unknown part '$part': use $1"; done
}
