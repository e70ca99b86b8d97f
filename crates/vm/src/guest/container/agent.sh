#!/run/cairn/bin/sh
# shellcheck shell=dash
# Templates have no guest agent. This answers the commands that cairn sends, and writes to no disk.
state=thawed
echo -1000 >/proc/self/oom_score_adj

# each_file_system OPTION ORDER: prints for how many fsfreeze has succeeded. Fails if it has not for one.
each_file_system() {
  awk '$3 ~ /^(ext[34]|xfs|btrfs)$/ && $4 ~ /^rw/ && !seen[$1]++ { print $2 }' /proc/mounts | "$2" | {
    count=0 status=0
    while read -r dir; do
      if fsfreeze "$1" "$(printf %b "$dir")"; then count=$((count + 1)); else status=1; fi
    done
    echo $count
    return $status
  }
}

interfaces() {
  local path mac received sent comma=
  for path in /sys/class/net/eth*; do
    read -r mac <"$path/address" || continue
    read -r received <"$path/statistics/rx_bytes"
    read -r sent <"$path/statistics/tx_bytes"
    printf '%s{"hardware-address":"%s","statistics":{"rx-bytes":%s,"tx-bytes":%s},"ip-addresses":[' \
      "$comma" "$mac" "$received" "$sent"
    ip address show dev "${path##*/}" |
      awk -F '[ /]+' '$2 ~ /^inet/ { printf "%s{\"ip-address\":\"%s\"}", (n++ ? "," : ""), $3 }'
    printf ']}'
    comma=,
  done
}

answer() {
  local value
  case $1 in
    *guest-sync-delimited*) value=${1##*\"id\":} && value=${value%%\}*} && printf '\377' ;;
    *guest-network-get-interfaces*) value="[$(interfaces)]" ;;
    *guest-get-osinfo*) value="{\"pretty-name\":\"$(sed -n 's/["\\]//g; s/^PRETTY_NAME=//p' /etc/os-release)\"}" ;;
    *guest-fsfreeze-status*) value="\"$state\"" ;;
    # A later mount may be a loop device on an earlier one.
    *guest-fsfreeze-freeze*) state=frozen && value=$(each_file_system --freeze tac) ;;
    *guest-fsfreeze-thaw*) state=thawed && value=$(each_file_system --unfreeze cat) ;;
    *) false ;;
  esac && printf '{"return":%s}\n' "$value"
}

name=$(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name) || exit
exec 3<>"/dev/$(basename "${name%/name}")"
while true; do
  while read -r request; do answer "$request" || echo '{"error":{"desc":"it has failed"}}'; done <&3 >&3
  # The host is not connected, as during a migration.
  sleep 1
done
