# shellcheck shell=bash disable=SC2154 # the caller opens the descriptors
# A guest that runs each line from the descriptor `$keys`, and answers on `$console` with `guest: EXIT_CODE`.

# Only the console shows a failed write-back.
await_guest() {
  local line
  while read -r -t "$PATIENCE" -u "$console" line; do
    line=${line%$'\r'}
    case $line in
      *"guest: 0") return ;;
      *"guest: "* | *"error, dev vda"* | *"I/O error"* | *"EXT4-fs error"*) fail "the guest failed at '$1': $line" ;;
      *) echo "$line" >&2 ;;
    esac
  done
  fail "the guest ended or hangs at '$1'"
}

in_guest() {
  echo "$1" >&"$keys"
  await_guest "$1"
}
