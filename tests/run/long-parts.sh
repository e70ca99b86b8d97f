# shellcheck shell=bash
# The parts of `./test --long`. Each `step` has a name, a number of rounds and a description, and belongs to the `part`
# before it. A round should take less than ten minutes.

part sim "the simulators, on fresh seeds"
step seeds 11 "the fixed seeds of ./test, twenty times as many; each scenario with twice as many"
step cores 12 "Paxos, monitors, placement groups, OSDs, images, HA and signers, each alone, on fresh seeds"
step store 11 "power cuts, histories and damaged images, on fresh seeds"
step crush 1 "placement compared with crushtool and osdmaptool, on fresh maps"
step profiles 21 "simulated clusters on fresh seeds: mixed, heavy, wide, images, full, growth and hard-disks"
step coded 4 "simulated clusters whose erasure code changes, or whose power is cut 200 times, and that then lose disks"
step paths 3 "simulated clusters with the fast path on, off and at random, on fresh seeds"
step partial 4 "simulated clusters that must serve during a partial fault of the network or the loss of a room, on fresh seeds"
step ageing 4 "simulated clusters whose index is filled by snapshots and discards, on fresh seeds"
step sectors 3 "1,000 bad sectors in simulated clusters, and 30 in real ones"
step space 4 "2,000 simulated clusters with unequal, full disks whose code changes, on fresh seeds"
step unfound 2 "2,000 simulated clusters whose operator gives up unfound objects, on fresh seeds"
step procedures 2 "2,000 simulated runs that kill snapshots, rollbacks, clones, backups, restores and promotions of VMs"

part fuzz "damaged messages, and the fuzz targets"
step hostile 20 "10 million damaged messages of each kind"
step targets 11 "each fuzz target for 10 million inputs or ten minutes"

part clusters "real clusters under faults, growth and random operators; the web UI"
step counts 2 "the instructions of a read and a write in OSDs of all sizes and in clients, against their limits"
step thrasher 5 "under kills, pauses and partial faults, the previous release is upgraded, grows to 24 OSDs, and gets all features"
step growth 1 "a cluster grows from 3 to 12 unequal OSDs under fio, and is filled to 85 % of its raw space"
step processes 8 "real clusters: thousands of snapshots, twenty failovers and twenty live migrations"
step rooms 3 "two rooms with a delayed link lose a room, the link, the witness and a disk, under writers and a guest"
step operators 1 "2,000 random operator actions by command and API, on a fresh seed"
step scripts 1 "a script without a sleep goes from nothing to a running VM, 30 times"
step browser 2 "in Chromium alone, from empty disks to a failover; and every screen with 3 and with 300 VMs"

part guests "emulated guests and whole VMs"
step guest 1 "a guest rewrites files on a pool that is 70 % full, through 200 snapshots and a replaced disk"
step real-guests 3 "Debian as a VM and as a container: SSH, a new disk, snapshot, migration, failover, clones, DHCP, watchdog"
step disks 1 "guests on vhost-user-blk and NBD: a killed gateway, live migration, and a full pool"
step iscsi 2 "simulated races on fresh seeds; libiscsi's tests; Debian with multipath through each change of the owner"
step hardware 1 "disks, cards and CDs change under guests, which then migrate and fail over; TPM and Secure Boot"
step backups 3 "a guest with a TPM is restored into a new cluster; killed snapshots, backups and restores; schedules"
step qemu-10 4 "the tests of VMs with the QEMU of Debian 13"

part ceph "Ceph's clients and their tests"
step ceph-tests 5 "Ceph's own tests of RBD, and a storage pool of libvirt, over the Ceph protocol"
step openstack 1 "the RBD drivers of Glance and Cinder, with the keys of Ceph's guide"
step ceph-faults 1 "fio verifies through librbd while daemons are killed, OSDs are overloaded and a pool splits"
step ceph-mixed 1 "librbd and the native client work on the same images at random, on fresh seeds"
step rbd-guests 3 "guests on the Ceph protocol: live migration, a disk that moves from Ceph, and rbd map"

part package "the package in Debian, and the networks of its machines"
step lintian 1 "the Debian package, with lintian's checks of the man pages"
step debian 1 "the package in an emulated Debian: udev, an OOM kill, needrestart, a firewall, VLANs, NFS, swapped disks"
step hard-disks 1 "two delayed hard disks with their logs on one SSD in an emulated Debian: a reboot, and the loss of the SSD"
step installer 2 "emulated machines install from the ISO: by BIOS with an answer file, and by UEFI with the keyboard"
step servers 4 "Debian with ifupdown and with networkd: a bond, VLANs, a bridge, rollbacks; NFS, AppArmor; a rolling reboot"
step bridges 1 "a bridge on the card that carries the cluster: a reboot, lost contact, a killed agent"

part upgrade "clusters of the previous release, under load"
step rolling 3 "three machines go from the previous release to this build and back, under a guest and fio"
step features 1 "a cluster of the previous release with VMs, backups and librbd is upgraded, encrypted and coded under load"
step folding 1 "a full pool of the previous release is coded and unfolded under native, librbd and Linux clients"

cached_release() { echo "${XDG_CACHE_HOME:-$HOME/.cache}/cairn/release-$1"; }

# Builds the program of a release from git, once.
build_release() (
  program=$(cached_release "$1")
  [ -z "${CAIRN_OLD_PROGRAM:-}" ] && [ ! -e "$program" ] || exit 0
  mkdir -p "$(dirname "$program")"
  work=$(mktemp -d "$program.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  git clone -q --shared --no-checkout . "$work"
  cd "$work" || exit
  git checkout -q "$1"
  cargo build --release --locked --target-dir target
  mv target/release/cairn "$program"
)

declare -A old_release=([features]=a6562508 [folding]=a6562508 [rolling]=a6562508 [thrasher]=a6562508)

# The same crates for all steps: other ones would change the features of dependencies, and so build them again.
simulations=(-p sim -p cairn-osd -p cairn-mon --test all)

# Builds what a step runs. That does not count towards its time.
prepare() {
  [ -z "${old_release[$1]:-}" ] || build_release "${old_release[$1]}"
  case $1 in
    seeds | hostile) cargo test --no-run --quiet --profile long "${simulations[@]}" --all-features --locked ;;
    targets) tests/run/fuzz --build ;;
    counts) cargo build --release --locked -p counts && prepare guest ;;
    profiles | coded | paths | partial | ageing) cargo build --profile long --locked -p sim ;;
    guest | folding | ceph-tests | openstack | rbd-guests | debian | hard-disks | installer) [ -n "${CAIRN_PROGRAM:-}" ] || cargo build --release --locked ;;
    thrasher | processes) prepare guest && prepare cores ;;
    *) cargo test --no-run --quiet --workspace --all-features --locked ;;
  esac
}

# A step whose tests were skipped has not passed.
long() { CAIRN_SKIPS=fail ./test --profile long "$@"; }

# fresh SEED RUNS COMMAND...
fresh() { CAIRN_SEED=$1 CAIRN_RUNS=$2 "${@:3}"; }

optimised() { long --cargo-profile long "${simulations[@]}" -E "$1"; }

# run_round STEP ROUND ROUNDS SEED
run_round() {
  local round=$2 rounds=$3 seed=$4
  export PROPTEST_RNG_SEED=$seed
  [ -z "${old_release[$1]:-}" ] || export CAIRN_OLD_PROGRAM=${CAIRN_OLD_PROGRAM:-$(cached_release "${old_release[$1]}")}
  # Prints the argument whose turn it is.
  turn() { echo "${*:(round - 1) % $# + 1:1}"; }
  # Runs this round's share of some ignored cluster tests.
  ignored() { long -p cairn --test cluster --run-ignored only --partition "count:$round/$rounds" -E "$@"; }
  simulate() {
    cargo run --profile long --locked -p sim -- --profile "$1" --first "$seed" --minutes $(((${MINUTES:-20} + 3) / 4)) --keep-going "${@:2}"
  }

  case $1:$round in
    seeds:1) CAIRN_RUNS=10 optimised 'package(sim) & test(/^scenarios::|^seeds::.*(once_failed|crowd|same_seed)/)' ;;
    seeds:*) fresh $((round - 1)) 10 optimised 'package(sim) & test(/^seeds::/) - test(/once_failed|crowd|same_seed/)' ;;
    cores:1)
      fresh "$seed" 200 long -p cairn-mon -E 'test(/^simulation::/) - test(hostile)'
      fresh "$seed" 120 long -p cairn-osd -E 'test(/storms/)'
      fresh "$seed" 60 long -p cairn-osd -E 'test(/^images::/)'
      ;;
    cores:2)
      fresh "$seed" 60 long signers_keep_their_promises
      fresh "$seed" 300 long -p cairn-node -E 'test(/^authority::tests::(basic|holders)::/)'
      ;;
    cores:*)
      fresh "$seed" 3000 long -p cairn-paxos random_faults
      fresh "$seed" 300 long -p cairn-ha -p cairn-pg -E 'kind(test)'
      ;;
    store:1)
      CAIRN_STEPS=50000 fresh "$seed" 1 long -p cairn-store histories
      fresh "$seed" 60 long -p cairn-store ageing::
      ;;
    store:*)
      fresh "$seed" 100000 long -p cairn-store crash::a_power_cut_at_any_boundary
      fresh "$seed" 50 long -p cairn-store bursts::
      fresh "$seed" 1500 long -p cairn-store a_damaged_image
      ;;
    hostile:*) fresh "$seed" 500000 optimised 'test(hostile)' ;;
    targets:*) basename -s .rs fuzz/fuzz_targets/*.rs | split -n "r/$round/$rounds" | SEED=$seed xargs tests/run/fuzz ;;
    crush:*)
      fresh "$seed" 1500 long -E '(package(cairn-crush) & test(oracle) - test(mapping_oracle)) + test(placement_keeps_its_promises)'
      fresh "$seed" 10000000 long -p cairn-crush mapping_oracle
      ;;
    profiles:*) simulate "$(turn mixed heavy wide images full growth hard-disks)" ;;
    partial:*) simulate "$(turn partial partial-wide rooms)" ;;
    paths:*) simulate "$(turn light images heavy)" --compare-paths ;;
    counts:1) benches/counts/run ;;
    counts:2) benches/counts/clients ;;
    thrasher:*)
      CAIRN_SEED=$seed CAIRN_TESTED_PROGRAM=${CAIRN_PROGRAM:-target/release/cairn} \
        long --run-ignored only -E 'test(/^thrasher::/)' --no-capture
      ;;
    coded:4) fresh "$seed" 200 long -p sim shard_tests::power ;;
    ageing:* | coded:*) simulate "$1" ;;
    sectors:3) fresh "$seed" 30 long -E 'test(/^disks::sectors::/)' ;;
    sectors:*) fresh "$seed" 28 long -p sim bad_sectors --no-capture ;;
    space:*) fresh "$seed" 500 long -p sim never_fills_unequal ;;
    unfound:*) fresh "$seed" 1000 long -p sim only_lost_writes ;;
    procedures:*) fresh "$seed" 1000 long -p cairn-admin vm::simulation ;;
    guest:*) SEED=$seed tests/run/guest ;;
    real-guests:*) ignored 'test(/^real_guests::/)' --no-capture ;;
    rooms:*) ignored 'test(/^rooms::/)' --no-capture ;;
    growth:*) ignored 'test(/^growth::/)' --no-capture ;;
    ceph-tests:*) tests/run/ceph "$(turn python import_export diff test_lock_fence libvirt)" ;;
    folding:*) tests/run/folding ;;
    openstack:*) tests/run/openstack ;;
    ceph-faults:*) ignored 'test(/^ceph_failures::/)' --no-capture ;;
    ceph-mixed:*) fresh "$seed" 10 ignored 'test(/^ceph_mixed::/)' ;;
    rbd-guests:*) tests/run/rbd-guests "$(turn migration mirror kernel)" ;;
    disks:*) ignored 'test(/_with_(vhost|nbd)/)' ;;
    bridges:*) ignored 'test(/^bridges::/)' ;;
    servers:*) ignored 'test(/^servers::/)' --no-capture ;;
    scripts:*) CAIRN_RUNS=30 long -p cairn a_script_needs_no_sleep ;;
    browser:*) ignored 'test(/^ui::/)' --no-capture ;;
    hardware:*) ignored 'test(/^vm_changes::/)' ;;
    qemu-10:*)
      # shellcheck source=tests/run/needs.sh
      . tests/run/needs.sh
      provide qemu-10 || { echo "this needs $(advice qemu-10)" >&2 && return 1; }
      PATH=$qemu_10/path:$PATH long -p cairn --test cluster --partition "count:$round/$rounds" \
        -E 'test(/^(containers|guests|migration|vm_[a-z]*|vms|whole_vms)::/)'
      ;;
    backups:*) ignored 'test(/^whole_vms::/)' --no-capture ;;
    operators:*) CAIRN_SEED=$seed CAIRN_STEPS=2000 long -E 'test(/^operators::what_was/)' ;;
    lintian:*) CAIRN_LINT_MANUAL=1 long -p cairn -E 'test(/^debian::/)' ;;
    debian:*) tests/run/debian ;;
    hard-disks:*) tests/run/debian hard-disks ;;
    installer:*) tests/run/installer "$(turn unattended by_hand)" ;;
    iscsi:1) fresh "$seed" 2000 long -p cairn-iscsi simulation::exactly ;;
    iscsi:2) long -p cairn --test cluster --run-ignored all --no-capture iscsi:: ;;
    rolling:*) ignored 'test(/^upgrades::/) - test(::features::) - test(::iscsi::)' --no-capture ;;
    features:*) ignored 'test(/^upgrades::features::/)' --no-capture ;;
    processes:*)
      CAIRN_TESTED_PROGRAM=${CAIRN_PROGRAM:-target/release/cairn} ignored 'not test(/^ceph_|^(growth|iscsi|real_guests|bridges|rooms|servers|thrasher|ui|upgrades|vm_changes|whole_vms)::|^interfaces::record$|_with_(vhost|nbd)/)' \
        --no-capture
      ;;
    *) echo "the step $1 has no command" >&2 && return 1 ;;
  esac
}
