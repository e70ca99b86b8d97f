# shellcheck shell=bash
# The parts of `./test --long`: name, number of rounds, and content. A round should take less than ten minutes.

part seeds 11 "the fixed seeds of ./test, twenty times as many; each scenario with twice as many"
part cores 12 "Paxos, monitors, placement groups, OSDs, images, HA and signers, each alone, on fresh seeds"
part store 11 "power cuts, histories and damaged images, on fresh seeds"
part hostile 20 "10 million damaged messages of each kind"
part fuzz 11 "each fuzz target for 10 million inputs or ten minutes"
part crush 1 "placement compared with crushtool and osdmaptool, on fresh maps"
part clusters 20 "simulated clusters on fresh seeds: heavy, wide, images, full and growth"
part coded 4 "simulated clusters whose erasure code changes, or whose power is cut 200 times, and that then lose disks"
part folding 1 "a full pool of the previous release is coded and unfolded under native, librbd and Linux clients"
part paths 3 "simulated clusters with the fast path on, off and at random, on fresh seeds"
part counts 1 "the instructions of a read and a write, against their limits"
part partial 4 "simulated clusters that must serve during a partial fault of the network, on fresh seeds"
part thrasher 5 "24 OSDs on six machines under kills, pauses, partial faults, growth, splits and snapshots"
part ageing 4 "simulated clusters whose index is filled by snapshots and discards, on fresh seeds"
part sectors 3 "1,000 bad sectors in simulated clusters, and 30 in real ones"
part space 4 "2,000 simulated clusters with unequal, full disks whose code changes, on fresh seeds"
part unfound 2 "2,000 simulated clusters whose operator gives up unfound objects, on fresh seeds"
part procedures 2 "2,000 simulated runs that kill snapshots, rollbacks, clones, backups, restores and promotions of VMs"
part guest 1 "a guest rewrites files on a pool that is 70 % full, through 200 snapshots and a replaced disk"
part real-guests 3 "Debian as a VM and as a container: SSH, a new disk, snapshot, migration, failover, clones, DHCP, watchdog"
part growth 1 "a cluster grows from 3 to 12 unequal OSDs under fio, and is filled to 85 % of its raw space"
part ceph 5 "Ceph's own tests of RBD, and a storage pool of libvirt, over the Ceph protocol"
part openstack 1 "the RBD drivers of Glance and Cinder, with the keys of Ceph's guide"
part ceph-faults 1 "fio verifies through librbd while daemons are killed, OSDs are overloaded and a pool splits"
part ceph-mixed 1 "librbd and the native client work on the same images at random, on fresh seeds"
part rbd-guests 3 "guests on the Ceph protocol: live migration, a disk that moves from Ceph, and rbd map"
part disks 1 "guests on vhost-user-blk and NBD: a killed gateway, live migration, and a full pool"
part bridges 1 "a bridge on the card that carries the cluster: a reboot, lost contact, a killed agent"
part servers 4 "Debian with ifupdown and with networkd: a bond, VLANs, a bridge, rollbacks; NFS, AppArmor; a rolling reboot"
part scripts 1 "a script without a sleep goes from nothing to a running VM, 30 times"
part browser 2 "in Chromium alone, from empty disks to a failover; and every screen with 3 and with 300 VMs"
part hardware 1 "disks, cards and CDs change under guests, which then migrate and fail over; TPM and Secure Boot"
part qemu-10 4 "the tests of VMs with the QEMU of Debian 13"
part backups 3 "a guest with a TPM is restored into a new cluster; killed snapshots, backups and restores; schedules"
part operators 1 "2,000 random operator actions by command and API, on a fresh seed"
part package 1 "the Debian package, with lintian's checks of the man pages"
part debian 1 "the package in an emulated Debian: udev, an OOM kill, needrestart, a firewall, VLANs, NFS, swapped disks"
part upgrade 3 "three machines go from the previous release to this build and back, under a guest and fio"
part upgrade-0.1.1 3 "the same from release 0.1.1, across three levels"
part features 1 "a cluster of the previous release with VMs, backups and librbd is upgraded, encrypted and coded under load"
part processes 8 "real clusters: thousands of snapshots, twenty failovers and twenty live migrations"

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

declare -A old_release=([features]=a6562508 [folding]=a6562508 [upgrade]=a6562508 [upgrade-0.1.1]=80fdb4b4)

# The same crates for all parts: other ones would change the features of dependencies, and so build them again.
simulations=(-p sim -p cairn-osd -p cairn-mon --test all)

# Builds what a part runs. That does not count towards its time.
prepare() {
  [ -z "${old_release[$1]:-}" ] || build_release "${old_release[$1]}"
  case $1 in
    seeds | hostile) cargo test --no-run --quiet --profile long "${simulations[@]}" --all-features --locked ;;
    fuzz) tests/run/fuzz --build ;;
    counts) cargo build --release --locked -p counts ;;
    clusters | coded | paths | partial | ageing) cargo build --release --locked -p sim ;;
    guest | folding | ceph | openstack | rbd-guests | debian) [ -n "${CAIRN_PROGRAM:-}" ] || cargo build --release --locked ;;
    thrasher) prepare guest && prepare cores ;;
    processes) cargo test --no-run --quiet --release -p cairn --test cluster --all-features --locked ;;
    *) cargo test --no-run --quiet --workspace --all-features --locked ;;
  esac
}

# A part whose tests were skipped has not passed.
long() { CAIRN_SKIPS=fail ./test --profile long "$@"; }

optimised() { long --cargo-profile long "${simulations[@]}" -E "$1"; }

# run_round PART ROUND ROUNDS SEED
run_round() {
  local round=$2 rounds=$3 seed=$4
  export PROPTEST_RNG_SEED=$seed
  [ -z "${old_release[$1]:-}" ] || export CAIRN_OLD_PROGRAM=${CAIRN_OLD_PROGRAM:-$(cached_release "${old_release[$1]}")}
  # Prints the argument whose turn it is.
  turn() { echo "${*:(round - 1) % $# + 1:1}"; }
  # Runs this round's share of some ignored cluster tests.
  ignored() { long -p cairn --test cluster --run-ignored only --partition "count:$round/$rounds" -E "$@"; }
  simulate() {
    cargo run --release --locked -p sim -- --profile "$1" --first "$seed" --minutes $(((${MINUTES:-20} + 3) / 4)) --keep-going "${@:2}"
  }

  case $1:$round in
    seeds:1) CAIRN_SEEDS_TIMES=10 optimised 'package(sim) & test(/^scenarios::|^seeds::.*(once_failed|crowd|same_seed)/)' ;;
    seeds:*)
      CAIRN_SEEDS_TIMES=10 CAIRN_SEEDS_SHARD=$((round - 1))/10 \
        optimised 'package(sim) & test(/^seeds::/) - test(/once_failed|crowd|same_seed/)'
      ;;
    cores:1) CAIRN_MON_SEEDS=200 CAIRN_OSD_SEEDS=120 CAIRN_IMAGE_SEEDS=60 long -p cairn-mon -p cairn-osd -E 'kind(test)' ;;
    cores:2)
      CAIRN_SIGNER_FIRST=$seed CAIRN_SIGNER_SEEDS=60 CAIRN_KEYS_FIRST=$seed CAIRN_KEYS_SEEDS=300 \
        long signers_keep_their_promises locks_nobody_out
      ;;
    cores:*)
      CAIRN_PAXOS_FIRST=$seed CAIRN_PAXOS_SEEDS=3000 CAIRN_SIM_FIRST=$seed CAIRN_SIM_SEEDS=300 \
        CAIRN_HA_FIRST=$seed CAIRN_HA_SEEDS=300 long -p cairn-ha -p cairn-paxos -p cairn-pg -E 'kind(test)'
      ;;
    store:1) CAIRN_MODEL_SEED=$seed CAIRN_MODEL_STEPS=50000 long -p cairn-store -E 'kind(test)' ;;
    store:*)
      CAIRN_CRASH_SEED=$seed CAIRN_CRASH_POINTS=100000 CAIRN_FUZZ_FIRST=$seed CAIRN_FUZZ_IMAGES=1500 \
        long -p cairn-store a_power_cut_at_any_boundary a_damaged_image
      ;;
    hostile:*) CAIRN_HOSTILE_FIRST=$seed CAIRN_HOSTILE_INPUTS=500000 optimised 'test(hostile)' ;;
    fuzz:*) basename -s .rs fuzz/fuzz_targets/*.rs | split -n "r/$round/$rounds" | SEED=$seed xargs tests/run/fuzz ;;
    crush:*)
      CAIRN_CRUSH_SEED=$seed CAIRN_CRUSH_MAPS=1500 CAIRN_CRUSH_OSD_MAPS=1000 CAIRN_CRUSH_MAPPINGS=10000000 \
        long -E '(package(cairn-crush) and test(oracle)) or test(placement_keeps_its_promises)'
      ;;
    clusters:*) simulate "$(turn heavy wide images full growth)" ;;
    partial:*) simulate "$(turn partial partial-wide)" ;;
    paths:*) simulate "$(turn light images heavy)" --compare-paths ;;
    counts:*) benches/counts/run ;;
    thrasher:*)
      CAIRN_THRASH_SEED=$seed CAIRN_TESTED_PROGRAM=${CAIRN_PROGRAM:-target/release/cairn} \
        long --run-ignored only -E 'test(/^thrasher::/)' --no-capture
      ;;
    coded:4) CAIRN_CUTS_FIRST=$seed CAIRN_CUTS=200 long -p sim shard_tests::power ;;
    ageing:* | coded:*) simulate "$1" ;;
    sectors:3) CAIRN_SECTOR_SEED=$seed CAIRN_SECTOR_CASES=30 long -E 'test(/^disks::sectors::/)' ;;
    sectors:*) CAIRN_SECTOR_SEED=$seed CAIRN_SECTOR_RUNS=28 long -p sim bad_sectors --no-capture ;;
    space:*) CAIRN_SPACE_FIRST=$((seed + 500 * round)) CAIRN_SPACE_SEEDS=500 long -p sim never_fills_unequal ;;
    unfound:*) CAIRN_UNFOUND_FIRST=$((seed + 1000 * round)) CAIRN_UNFOUND_SEEDS=1000 long -p sim only_lost_writes ;;
    procedures:*) CAIRN_VM_FIRST=$((seed + 1000 * round)) CAIRN_VM_SEEDS=1000 long -p cairn-admin vm::simulation ;;
    guest:*) SEED=$seed tests/run/guest ;;
    real-guests:*) ignored 'test(/^real_guests::/)' --no-capture ;;
    growth:*) ignored 'test(/^growth::/)' --no-capture ;;
    ceph:*) tests/run/ceph "$(turn python import_export diff test_lock_fence libvirt)" ;;
    folding:*) tests/run/folding ;;
    openstack:*) tests/run/openstack ;;
    ceph-faults:*) ignored 'test(/^ceph_failures::/)' --no-capture ;;
    ceph-mixed:*) CAIRN_MIXED_SEED=$seed CAIRN_MIXED_SEEDS=10 ignored 'test(/^ceph_mixed::/)' ;;
    rbd-guests:*) tests/run/rbd-guests "$(turn migration mirror kernel)" ;;
    disks:*) ignored 'test(/_with_(vhost|nbd)/)' ;;
    bridges:*) ignored 'test(/^bridges::/)' ;;
    servers:*) ignored 'test(/^servers::/)' --no-capture ;;
    scripts:*) CAIRN_SCRIPT_RUNS=30 long -p cairn a_script_needs_no_sleep ;;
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
    operators:*) CAIRN_OPERATOR_SEED=$seed CAIRN_OPERATOR_STEPS=2000 long -E 'test(/^operators::what_was/)' ;;
    package:*) CAIRN_LINT_MANUAL=1 long -p cairn -E 'test(/^debian::/)' ;;
    debian:*) tests/run/debian ;;
    upgrade*) ignored 'test(/^upgrades::/) - test(::features::)' --no-capture ;;
    features:*) ignored 'test(/^upgrades::features::/)' --no-capture ;;
    processes:*)
      ignored 'not test(/^ceph_|^(growth|real_guests|bridges|servers|thrasher|ui|upgrades|vm_changes|whole_vms)::|^interfaces::record$|_with_(vhost|nbd)/)' \
        --cargo-profile release --no-capture
      ;;
    *) echo "the part $1 has no command" >&2 && return 1 ;;
  esac
}
