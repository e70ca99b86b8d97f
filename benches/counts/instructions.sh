# shellcheck shell=bash
# Counts instructions with callgrind.

# These depend on the processor: checksums, copies and the cipher.
LEFT_OUT='crc32fast::spec|mem(cpy|move|set)|aes|gcm'
# Valgrind runs `rep movsb` byte by byte.
export GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff

# instructions PROFILE OPERATIONS: prints the instructions for one.
instructions() {
  # The line after `calls=` has the cost of the called function.
  awk -v ops="$2" -v left_out="$LEFT_OUT" '
    /^fn=/ { is_counted = $0 !~ left_out }
    /^calls=/ { getline; next }
    is_counted && /^[-+*0-9]/ { sum += $2 }
    END { printf "%.0f", sum / ops }' "$1"
}
