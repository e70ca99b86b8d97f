#!/bin/sh
# Gives the copy of a VM a machine ID of its own. systemd-networkd derives its DHCP client ID from that.
# cloud-init runs this at each boot. The instance ID begins with the UUID of the VM.
set -eu
id=${INSTANCE_ID%%-*}
mark=/var/lib/cloud/cairn-identity
[ "$(cat $mark 2>/dev/null)" != "$id" ] || exit 0
echo "$id" >/etc/machine-id
if [ -f /var/lib/dbus/machine-id ] && [ ! -L /var/lib/dbus/machine-id ]; then echo "$id" >/var/lib/dbus/machine-id; fi
rm -f /var/lib/dhcp/dhclient*.leases /var/lib/NetworkManager/*.lease
echo "$id" >$mark
sync
[ ! -d /run/systemd/system ] || systemctl --no-block try-restart systemd-journald.service systemd-networkd.service
