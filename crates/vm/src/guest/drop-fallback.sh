#!/bin/sh
# For systemd-networkd, cloud-init writes a file for each card, and removes none. That from a boot without network
# settings has the card's predictable name, sorts first, and would keep the card on DHCP.
set -eu
start=/etc/systemd/network/10-cloud-init
set -- "$start"-en*.network
if [ -e "$1" ] && [ -e "$start-eth0.network" ]; then
  rm "$@"
  systemctl --no-block try-restart systemd-networkd.service
fi
