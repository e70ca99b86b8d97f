# shellcheck shell=bash
# The steps of `clusters.sh`, and those for what level 2 stores for the first time. No guest runs. They also need rbd
# and e2fsprogs, and write:
#
#   clusters.tar.xz    nas: a backup target; old-ceph, new-ceph: Ceph clients of the first cluster
#   backups.json       each manual backup, with the SHA-256 of its images by the suffixes of their names
# shellcheck source=tests/releases/clusters.sh
source "$(dirname "$0")/../clusters.sh"

# The functions that take a pool give their VMs and clients names that begin with its name.

add_hardware() {
  local p=$1 vm=$1-windows suffix ip=192.0.2.10
  [ "$p" = old ] || ip=192.0.2.11
  sectors "$p cd" 128 >data
  cairn vm create "$vm" --no-start --pool "$p" --os windows --disk 1MiB --memory 128MiB --cpu x86-64-v4 --iso data \
    --disk-transport nbd --physical-block 512B --vhost-net off --watchdog off --on-panic stay \
    --net bridge=br0,vlan=20,model=e1000
  cairn vm disk add "$vm" --size 1MiB --bus virtio
  cairn vm disk set "$vm" disk2 --iops 500 --bandwidth 50MiB
  cairn vm disk move "$vm" disk2 --pool vms
  cairn vm net add "$vm" --net bridge=br0,mtu=9000,model=virtio
  cairn vm set "$vm" --boot disk1,disk0 --tpm off

  # These stand in for a kernel, which would take megabytes.
  for suffix in '' .initrd .modules; do cairn image import data "$p/kernel-6.1$suffix"; done
  mkdir -p root/sbin
  echo '#!/bin/sh' >root/sbin/init
  tar --create --file template.tar --directory root sbin
  echo "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI$(printf 'A%.0s' {1..43}) $p" >data
  cairn vm create "$p-unnamed" --no-start --pool "$p" --template template.tar --disk 16MiB --cpu x86-64-v3 \
    --net bridge=br0 --ssh-key data --ip "$ip/24" --gateway 192.0.2.1 --dns 192.0.2.1
  cairn vm rename "$p-unnamed" "$p-container"
}

# back_up POOL NOTE
back_up() {
  local suffix sums=()
  for suffix in '' .uefi .tpm; do
    sums+=("$(cairn image export "$1/$1-shop$suffix" - | sha256sum | cut -d' ' -f1)")
  done
  json backup create "$1-shop" --note "$2" |
    jq '{vm: .name, backup, read, images: $ARGS.positional | {"": .[0], ".uefi": .[1], ".tpm": .[2]}}' \
      --args "${sums[@]}" >>backups
}

add_snapshots_and_backups() {
  local p=$1 vm=$1-shop
  sectors "$vm" 2048 >data
  cairn vm create "$vm" --no-start --pool "$p" --from data --memory 128MiB --secure-boot on --tpm on
  change "$p/$vm.uefi" 'write -P 9 0 4k'
  change "$p/$vm.tpm" 'write -P 10 0 4k'
  cairn vm snap create "$vm" first --note 'before the changes'
  back_up "$p" full
  cairn backup verify "$vm"
  cairn vm set "$vm" --memory 256MiB
  cairn vm disk resize "$vm" disk0 --size 2MiB
  change "$p/$vm" 'write -P 11 4k 8k' 'discard 512k 64k' 'write -P 12 1500k 1000'
  change "$p/$vm.tpm" 'write -P 13 512 512'
  back_up "$p" incremental
  # The next backup has this to read.
  change "$p/$vm" 'write -P 14 64k 4k'

  sectors "$p base" 2048 >data
  cairn vm create "$p-base" --no-start --pool "$p" --from data --memory 128MiB
  cairn vm template "$p-base"
  cairn vm clone "$p-base" "$p-linked"
  cairn vm schedule add "$p-linked" --every 24h --keep 7d,12mo --to far:vms
  cairn vm schedule add "$p-cache" --every 24h --at "$(date -u -d '12 hours' +%H:%M)" --backup nas
  soon holds 'all(.newest_ms != null)' vm schedule ls
  soon holds "any(.vm == \"$p-linked\")" vm mirror ls "${far[@]}"
  change "$p/$p-linked" 'write -P 15 8k 4k'
}

add_ceph_images() {
  local p=$1 rbd=(rbd --conf "$1-ceph/ceph.conf" --id "$1-ceph")
  cairn auth create "$p-ceph" --kind hypervisor --pool "$p" --pool vms --ceph --out "$p-ceph" --dir n1
  sectors "$p librbd" 512 >data
  "${rbd[@]}" import --no-progress data "$p/by-rbd" --data-pool vms
  "${rbd[@]}" snap create --no-progress "$p/by-rbd@one"
  "${rbd[@]}" namespace create "$p/tenant"
  "${rbd[@]}" clone "$p/by-rbd@one" "$p/tenant/clone" --rbd-default-clone-format 2
  change "$p/tenant/clone" 'write -P 16 4k 4k'
}

# With fewer replicas than OSDs, a new rule makes the monitors pin PGs by upmaps.
add_upmaps() {
  local pool=$1-pinned before
  before=$(json balancer status | jq .upmaps)
  cairn pool create "$1-unnamed" --pg-num 4 --size 2
  cairn pool set "$1-unnamed" name "$pool"
  cairn pool set "$pool" autoscale false
  cairn pool set "$pool" local_reads false
  sectors "$pool" 1024 >data
  cairn image create "$pool/spread" --size 1MiB --object-size 64KiB
  change "$pool/spread" 'write -s data 0 512k'
  soon holds "$clean" status
  soon cairn pool set "$pool" --class nvme --failure-domain rack
  soon holds ".upmaps > $before" balancer status
}

populate_level_2() {
  local p=$1
  populate "$p"
  add_hardware "$p"
  add_snapshots_and_backups "$p"
  add_ceph_images "$p"
  add_upmaps "$p"
  cairn notify add webhook "$p-chat" http://127.0.0.1:9/chat --payload slack
  cairn node bridge create n1 "br-$p"
  cairn cluster shutdown
  cairn cluster shutdown --cancel
  # By now the pool has snapshots, clones and omaps to divide.
  cairn pool set "$p" pg_num 4
  cairn pool set "$p" pgp_num 4
  soon holds "$clean" status
}

record_level_2() {
  local p vm
  answer . osd crush get "${near[@]}"
  answer 'map({pg, up, up_primary})' pg ls "${near[@]}"
  answer '{enabled, upmaps}' balancer status "${near[@]}"
  answer . ceph status "${near[@]}"
  answer '{client_level}' versions "${near[@]}"
  answer '{signers: .signers | map({name, address})}' auth signers "${near[@]}"
  answer . vm schedule ls "${near[@]}"
  answer . vm mirror ls "${far[@]}"
  answer 'map({name, path})' backup target ls "${near[@]}"
  answer '{backups: .backups | map(del(.target))}' backup ls --path nas
  for p in old new; do
    answer . image ls "$p/tenant" "${near[@]}"
    checksums_of "$p/tenant/clone" "${near[@]}"
    for vm in windows container shop base linked; do answer . vm show "$p-$vm" "${near[@]}"; done
    for vm in shop base linked cache; do answer . vm snap ls "$p-$vm" "${near[@]}"; done
  done
  # A local node gets a new key at each start.
  jq 'del(select(.command == "auth ls --conf far/cairn.toml").answer[] | select(.name == "client.n1").keys)' \
    answers >data
  mv data answers
}

# fill_clusters COMMAND: the command gets each of the two pools, and adds what a later level stores.
fill_clusters() {
  create_clusters
  # Otherwise PGs would move between the record and the test.
  cairn balancer off
  cairn ceph enable
  mkdir nas
  cairn backup target add nas --path "$PWD/nas"
  soon cairn osd crush class nvme 0 1 2
  for n in 1 2 3; do soon cairn osd crush rack "r$n" "n$n"; done
  populate_level_2 old
  "$1" old
  configure
  cairn user provider set https://127.0.0.1:9 --client-id cairn --trust-email true --scopes groups
  cairn config set mon_osd_down_out_interval_ms 30min
  cairn config ratios 80% 88% 94%
  cairn osd blocklist add network:192.0.2.0/24 --for 24h
  checkpoint

  populate_level_2 new
  "$1" new
  cairn schedule add new/flat --every 24h --keep 7d,6mo
  soon holds 'all(.newest_ms != null)' schedule ls
  cairn up --detach --dir far --nodes
  cairn node restart n2
  soon cairn osd crush weight 2 0.001
  cairn config set mgr_balancer_steady_ms 1s
  soon holds "$clean" status
  placement=$(json pg ls | jq -c 'map(.up)')
  cairn balancer on
  soon holds "map(.up) != $placement" pg ls
  cairn balancer off
  add_clients
  # This split stays unfinished: `pgp_num` does not follow.
  cairn pool set busy pg_num 3
  soon holds "$clean" status
  record_answers
  record_level_2
}

kill_clusters() {
  # One OSD misses the last writes. It has to recover from the changed ranges in the logs of the others.
  cairn dev kill osd.2 --dir n3
  rm n3/run/osd.2.pid
  kill_during_writes
  rm n3/run/osd.2.stopped
  jq -s . backups >"$out/backups.json"
}
