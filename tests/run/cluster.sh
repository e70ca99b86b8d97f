# shellcheck shell=bash
# Clusters of `cairn up` for scripts. The functions run `$program` on the cluster in `$cluster`, whose pool is `p`.

MIB=1048576
# Longest wait for a condition or a command, seconds.
PATIENCE=${PATIENCE:-300}

fail() {
  echo "error: $*" >&2
  exit 1
}

# require NEED...: needs.sh has the names.
require() {
  local need
  for need in "$@"; do provide "$need" || fail "this needs $(advice "$need")"; done
}

# Sets `$program` to CAIRN_PROGRAM, or to a release build.
find_program() {
  [ -n "${CAIRN_PROGRAM:-}" ] || cargo build --release --locked
  program=$(realpath -e "${CAIRN_PROGRAM:-${CARGO_TARGET_DIR:-target}/release/cairn}")
}

# Sets VHOST_LOAD to a build of benches/vhost-load, unless it names one.
find_vhost_load() {
  [ -z "${VHOST_LOAD:-}" ] || return 0
  local target
  target=$(realpath -m "${CARGO_TARGET_DIR:-target}/vhost-load")
  cargo build --quiet --release --locked --manifest-path benches/vhost-load/Cargo.toml --target-dir "$target"
  export VHOST_LOAD=$target/release/vhost-load
}

# Creates the directory `$work`. Its clusters, `$loop_device` and the background jobs end with this shell.
make_work() {
  work=$(mktemp -d -t cairn.XXXXXX)
  trap clean_up EXIT
  trap 'exit 130' INT TERM
}

clean_up() {
  local status=$? conf job
  set +e
  for job in $(jobs -p); do kill -KILL "$job" && wait "$job"; done 2>/dev/null
  ((status == 0)) || grep -sE 'ERROR|panicked' "$work"/*/log/*.log | tail -n 10 >&2
  for conf in "$work"/*/cairn.toml; do
    [ ! -e "$conf" ] || "$program" down --dir "${conf%/*}" >/dev/null
  done
  [ -z "${loop_device:-}" ] || losetup --detach "$loop_device"
  if ((status)) && [ -n "${KEEP:-}" ]; then echo "kept $work" >&2; else rm -rf "$work"; fi
}

# await WHAT COMMAND...: repeats the command until it succeeds.
await() {
  local deadline=$((SECONDS + PATIENCE))
  until "${@:2}"; do
    if ((SECONDS >= deadline)); then
      { cairn pg ls && cairn osd df && cairn health; } >&2 || true
      fail "waited $PATIENCE s for $1"
    fi
    sleep 0.25
  done
}

cairn() {
  local status=0
  CAIRN_CONF=$cluster/cairn.toml timeout --foreground "$PATIENCE" "$program" "$@" || status=$?
  ((status != 124)) || echo "error: \`cairn $*\` took more than $PATIENCE s" >&2
  return "$status"
}

quietly() { cairn "$@" >/dev/null; }

# query FILTER ARGUMENT...: prints a part of a command's JSON. Fails if that is null or false.
query() { cairn "${@:2}" --format json | jq -er "$1"; }
holds() { query "$@" >/dev/null; }

# dev ACTION DAEMON
dev() { quietly dev "$@" --dir "$cluster"; }

# start_cluster NAME OSDS OSD_MIB PGS: each OSD has a replica of the pool. Of two, one may be stopped.
start_cluster() {
  cluster=$work/$1
  quietly up --dir "$cluster" --detach --mons 1 --osds "$2" --osd-size "$3MiB" --timeout "${PATIENCE}s"
  quietly pool rm vms --confirm vms
  quietly pool create p --size "$2" --min-size "$((($2 + 1) / 2))" --pg-num "$4"
}

# await_clean OSDS: waits until all PGs are clean on exactly these OSDs, such as 0,1.
await_clean() {
  await "clean PGs on the OSDs $1" \
    holds "length > 0 and all(.state == \"active+clean\" and (.acting | sort) == [$1])" pg ls --pool p
}

# Prints a percentage of an OSD's capacity in MiB, rounded up to whole objects.
capacity_mib() {
  await "the report of osd.0" holds '.osds[0].total_bytes > 0' osd df
  query ".osds[0].total_bytes * $1 / 100 / (4 * $MIB) | ceil * 4" osd df
}

used_percent() { query '.total | 100 * .used_bytes / .total_bytes | floor' osd df; }

osd_pid() { grep -som1 '^[0-9]*' "$cluster/run/osd.$1.pid"; }
is_running() { grep -qs '^State:.[RSD]' "/proc/${1:-none}/status"; }

# Serves an image at `$uri`, until `stop_gateway`.
start_gateway() {
  local socket=$work/nbd.sock
  rm -f "$socket"
  CAIRN_CONF=$cluster/cairn.toml "$program" nbd serve "$1" --socket "$socket" >"$cluster/log/nbd.log" 2>&1 &
  gateway=$!
  # shellcheck disable=SC2034 # for the caller
  uri="nbd+unix:///?socket=$socket"
  await "the gateway of $1" gateway_listens "$socket"
}

gateway_listens() {
  is_running "$gateway" || fail "the gateway ended: $(tail -n 1 "$cluster/log/nbd.log")"
  [ -S "$1" ]
}

stop_gateway() {
  kill "$gateway"
  wait "$gateway"
}
