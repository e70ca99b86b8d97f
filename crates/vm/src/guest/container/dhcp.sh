#!/run/cairn/bin/sh
# shellcheck shell=dash disable=SC2154 # udhcpc sets the variables
# Applies a DHCP lease.
case $1 in
  deconfig) ip -4 address flush dev "$interface" ;;
  bound)
    ip address add "$ip/${mask:-24}" dev "$interface"
    [ -z "$router" ] || ip route add default via "${router%% *}" dev "$interface"
    if [ -n "$dns" ] && [ ! -s /run/cairn/resolv.conf ]; then
      {
        [ -z "$domain" ] || echo "search $domain"
        for server in $dns; do echo "nameserver $server"; done
      } >/etc/resolv.conf.new && mv -f /etc/resolv.conf.new /etc/resolv.conf
    fi
    ;;
esac
