# shellcheck shell=bash
# The steps that the `make-clusters` of all releases share. They use only commands of 80fdb4b4.
# Sourcing this file moves the script into its own namespaces and a temporary directory.
# Needs user namespaces, ip, jq, qemu-io, curl and xz. The results go beside the script:
#
#   clusters.tar.xz    n1, n2, n3: the machines of one cluster; far: a cluster of `cairn up` with the mirrors;
#                      hv: a client of the first cluster
#   answers.json       commands, and their JSON without the fields that change by themselves
#   checksums.txt      SHA-256 of the output of commands, for each image, snapshot and object
#   interrupted.json   the time of the kill, and the writes that were acknowledged until then
#   secrets.json       passwords and tokens; like the keys in the archive, they are valid nowhere else
set -euo pipefail

if (($# != 1)); then
  echo "usage: $0 PROGRAM" >&2
  exit 2
fi
program=$(realpath "$1")
out=$(dirname "$(realpath "$0")")
# The namespaces keep this machine's name out of the result, and end all processes with the script.
if (($$ != 1)); then
  exec unshare --map-root-user --net --uts --pid --fork --kill-child --mount-proc "$0" "$program"
fi
hostname fixture
ip link set lo up
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

near=(--conf n1/cairn.toml)
far=(--conf far/cairn.toml)
# For the OSDs of the first cluster.
osd_options=()
export CAIRN_CONF=n1/cairn.toml
cairn() { "$program" "$@"; }
json() { cairn "$@" --format json; }

# soon COMMAND...: repeats a command until it succeeds.
soon() {
  local until=$((SECONDS + 120))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < until)) || { "$@" || echo "timed out: $*" >&2; exit 1; }
    sleep 0.2
  done
}

# holds FILTER ARGUMENT...: whether the JSON of a command passes a filter of jq.
holds() { json "${@:2}" | jq -e "$1"; }
clean='.pg.total > 0 and .pg.states["active+clean"] == .pg.total and .osd.up == .osd.total'

# Prints sectors that all differ and compress well.
sectors() { seq -f "$(printf '%-16s' "$1")%495.0f" "$2"; }

# change IMAGE COMMAND...: runs commands of qemu-io on an image.
change() {
  local commands=() command gateway
  for command in "${@:2}"; do commands+=(-c "$command"); done
  "$program" nbd serve "$1" --socket change.sock >/dev/null &
  gateway=$!
  soon test -S change.sock
  qemu-io -f raw "${commands[@]}" 'nbd+unix:///?socket=change.sock' >/dev/null
  kill "$gateway"
  wait "$gateway"
}

start_far() {
  # With one OSD it is never HEALTH_OK.
  cairn up --detach --dir far --mons 1 --osds 1 --osd-size 256MiB --timeout 10s || true
  soon holds "$clean" status "${far[@]}"
}

# Creates one of everything, with names that begin with $1.
populate() {
  local p=$1
  cairn pool create "$p" --pg-num 2
  cairn pool set "$p" quota_bytes 1073741824
  cairn pool set "$p" nodelete true
  cairn pool set "$p" trash 7d

  cairn object put "$p" empty /dev/null
  sectors "$p object" 300 >data
  truncate --size 150001 data
  cairn object put "$p" odd data
  cairn object put "$p" removed data
  cairn object rm "$p" removed

  sectors "$p disk" 5120 >data
  cairn image import data "$p/disk"
  cairn image snap create "$p/disk@one"
  cairn image snap protect "$p/disk@one"
  change "$p/disk" 'write -P 1 4k 8k' 'write -P 2 1000 3000' 'discard 1M 512k'
  cairn image snap create "$p/disk@removed"
  cairn image resize "$p/disk" --size 9MiB
  change "$p/disk" 'write -P 3 4000k 200k'
  cairn image snap create "$p/disk@two"
  cairn image snap rm "$p/disk@removed"
  change "$p/disk" 'write -z 0 16k' 'write -P 4 8M 4k'

  cairn image clone "$p/disk@one" "vms/$p-clone"
  change "vms/$p-clone" 'write -P 5 64k 4k'
  cairn image snap create "vms/$p-clone@one"
  cairn image clone "vms/$p-clone@one" "$p/grandchild"
  cairn image clone "$p/disk@two" "$p/flat"
  cairn image flatten "$p/flat"

  cairn image create "$p/binned" --size 1MiB --object-size 64KiB
  change "$p/binned" 'write -P 6 60k 8k'
  cairn image snap create "$p/binned@one"
  change "$p/binned" 'write -P 7 64k 128k'
  checksums_of "$p/binned" "${near[@]}"
  cairn image rm "$p/binned"

  sectors "$p mirrored" 512 >data
  cairn image import data "$p/$p-mirrored"
  cairn schedule add "$p/$p-mirrored" --every 24h --keep 48h,7d,4w --to far:vms
  soon holds 'all(.copied_ms != null)' schedule ls
  # The next run has this to send.
  change "$p/$p-mirrored" 'write -P 8 8k 4k'

  echo '#cloud-config' >data
  cairn vm create "$p-web" --no-start --from "$p/disk@one" --memory 256MiB --cpus 1 --user-data data \
    --net user,forward=tcp:8022:22
  cairn vm create "$p-db" --no-start --pool "$p" --disk 1MiB --memory 128MiB --net bridge=br0
  cairn vm create "$p-cache" --no-start --pool "$p" --disk 1MiB --memory 128MiB --net none
  cairn vm set "$p-db" --restart never --priority 7 --max-restart 3 --max-relocate 2 --maintenance stop
  cairn rule add apart "$p-web" "$p-db"
  cairn rule add together "$p-web" "$p-cache"
  cairn rule add nodes "$p-db" --on n1=2 --on n2 --strict --no-failback

  cairn group set "$p-group" --role "operator@/pools/$p"
  json user create "$p-user" --role viewer --group "$p-group" >>users
  json token create "$p-token" --role admin >>tokens
  json token create "$p-expiring" --role viewer --expires 90d >>tokens
  echo secret >data
  cairn notify add webhook "$p-hook" http://127.0.0.1:9/hook --token-file data
  cairn notify add mail "$p-mail" --to ops@example.org --server 127.0.0.1 --user cairn --password-file data
  cairn auth create "$p-revoked" --kind monitoring --out "$p-revoked" --dir n1
  cairn auth revoke "$p-revoked"
  cairn osd blocklist add "host:$p" --for 24h
}

checksum() { echo "$(cairn "$@" | sha256sum | cut -d' ' -f1) $*" >>checksums; }

# checksums_of IMAGE OPTION...
checksums_of() {
  local snapshot
  checksum image export "$1" - "${@:2}"
  for snapshot in $(json image snap ls "$@" | jq -r '.[].snapshot'); do
    checksum image export "$1@$snapshot" - "${@:2}"
  done
}

# answer FILTER ARGUMENT...
answer() { json "${@:2}" | jq --arg command "${*:2}" "{\$command, answer: ($1)}" >>answers; }

# Records the pools and images of a cluster.
record_storage() {
  local image
  answer 'map(del(.stats, .last_change))' pool ls "$@"
  # The gateway of `kill_during_writes` counts as a user until its watch expires.
  answer 'map(del(select(.pool == "busy").used_by))' image ls "$@"
  for image in $(json image ls "$@" | jq -r '.[] | "\(.pool)/\(.name)"'); do
    answer . image snap ls "$image" "$@"
    [ "$image" = busy/disk ] || checksums_of "$image" "$@"
  done
  answer 'map(del(.expires))' auth ls "$@"
  answer . osd tree "$@"
  answer '{osds: .osds | map({id, uuid, in, reweight, primary_affinity})}' osd ls "$@"
  answer '{fsid, mons: .mons | map(del(.in_quorum))}' mon ls "$@"
}

create_clusters() {
  cairn node init --name n1 --address 127.0.0.1 --dir n1 --detach
  for n in 2 3; do
    cairn node join "$(json node invite --dir n1 | jq -r .join)" --name "n$n" --address "127.0.0.$n" --dir "n$n" --detach
  done
  for n in 1 2 3; do soon cairn osd create --node "n$n" --size 256MiB "${osd_options[@]}"; done
  soon holds "$clean and (.mon.quorum | length) == 3" status
  start_far
  cairn peer add far "$(json peer invite --pool vms --name near --dir far | jq -r .join)"
}

# Changes the settings that a cluster has only once.
configure() {
  echo secret >data
  cairn user provider set https://127.0.0.1:9 --client-id cairn --secret-file data
  cairn ha lease 10s
  cairn osd set noout
}

checkpoints() { echo n?/mon.*/data/checkpoint.*; }

# Stores write a checkpoint when they stop, and monitors after 256 changes. What follows stays in the logs.
checkpoint() {
  before=$(checkpoints)
  while [ "$(checkpoints)" = "$before" ]; do
    cairn osd set norebalance >/dev/null
    cairn osd unset norebalance >/dev/null
  done
  for n in 1 2 3; do
    cairn down --dir "n$n"
  done
  for n in 1 2 3; do "$program" node run --dir "n$n" >/dev/null 2>&1 & done
  cairn down --dir far
  start_far
  soon holds "$clean and (.mon.quorum | length) == 3" status
}

# Adds a hypervisor, a request by the HTTP API, and the image for `kill_during_writes`.
add_clients() {
  cairn auth create hv --kind hypervisor --pool new --read-pool old --out hv --dir n1
  soon curl -ksf -H "Authorization: Bearer $(jq -rs '.[0].token' tokens)" -H 'Content-Type: application/json' \
    -d '{"name": "by-api", "size": 1048576}' https://127.0.0.1:7180/api/v1/pools/new/images
  cairn pool create busy --pg-num 2
  head -c 16M /dev/zero | tr '\0' '\377' >data
  cairn image import data busy/disk
  cairn image snap create busy/disk@before
}

record_answers() {
  record_storage "${near[@]}"
  record_storage "${far[@]}"
  checksum image export busy/disk@before - "${near[@]}"
  checksum image export old/disk@one - --conf hv/cairn.toml
  for p in old new; do
    for object in empty odd; do
      answer . object stat "$p" "$object" "${near[@]}"
      checksum object get "$p" "$object" - "${near[@]}"
    done
    for command in "object ls $p" "image trash ls $p" "image children $p/disk" "image du $p/disk" \
      "image diff $p/disk --from-snap one" "image info vms/$p-clone" "vm show $p-"{web,db,cache}; do
      read -ra words <<<"$command"
      answer . "${words[@]}" "${near[@]}"
    done
  done
  for list in vm rule user group token peer schedule task "osd blocklist"; do
    read -ra words <<<"$list"
    answer 'del(.epoch?)' "${words[@]}" ls "${near[@]}"
  done
  answer . user log "${near[@]}"
  answer . user provider show "${near[@]}"
  answer 'map({name, kind, to})' notify ls "${near[@]}"
  answer 'map({name, address, cluster_address, osds})' node ls "${near[@]}"
  answer '{osd: {flags: .osd.flags}}' status "${near[@]}"
}

blocks() { sed -n 's|.*wrote 4096/4096 bytes at offset ||p' written.*; }

# Block N of the image changes from bytes of 255 to bytes of N % 250. Object `put-N` has the text N.
kill_during_writes() {
  "$program" nbd serve busy/disk --socket busy.sock >/dev/null 2>&1 &
  gateway=$!
  soon test -S busy.sock
  writers=()
  for first in 0 1 2 3; do
    for ((block = first; block < 4096; block += 4)); do
      echo "write -f -P $((block % 250)) $((block * 4096)) 4k"
      echo "sleep 1"
    done | qemu-io -f raw 'nbd+unix:///?socket=busy.sock' >"written.$first" 2>&1 &
    writers+=($!)
  done
  : >put
  for ((n = 0; ; n++)); do
    printf %s "$n" | cairn object put busy "put-$n" - >/dev/null 2>&1 && echo "$n" >>put
  done &
  putter=$!
  until (($(blocks | wc -l) >= 200 && $(wc -l <put) >= 3)); do sleep 0.01; done
  # The agents go first, so that they restart nothing.
  mapfile -t daemons < <(for name in node {mon,mgr,osd}.'*'; do find . -name "$name.pid" -exec cat {} +; done)
  kill -KILL "${daemons[@]}" "$gateway" "$putter"
  killed_s=$(date +%s)
  wait "${writers[@]}" || true
  (($(blocks | wc -l) < 4096)) || { echo "the writes ended before the kill" >&2 && exit 1; }
}

# save DIRECTORY...: writes the results.
save() {
  jq -nc --argjson killed_s "$killed_s" --slurpfile offsets <(blocks) --slurpfile objects put \
    '{$killed_s, blocks: $offsets | map(. / 4096) | sort, $objects}' >"$out/interrupted.json"
  jq -n --slurpfile users users --slurpfile tokens tokens '{$users, $tokens}' >"$out/secrets.json"
  jq -c . answers | sed '1s/^/[\n/; $!s/$/,/; $s/$/\n]/' >"$out/answers.json"
  sort -k2 checksums >"$out/checksums.txt"
  for store in */osd.*/store; do fallocate --dig-holes "$store"; done
  tar --create --sparse --sort=name --numeric-owner --exclude='*.log' --exclude='*.sock' "$@" |
    xz -9 >"$out/clusters.tar.xz"
}
