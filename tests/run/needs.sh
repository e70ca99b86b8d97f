# shellcheck shell=bash
# What tests need besides cargo, and how to get it. A test that lacks something fails, so `./test` has to skip it. A test
# names its needs in a comment `// Needs: root, fio` before it, or for its whole file in `//! Needs: root`.

# Debian leaves these out of a user's PATH.
export PATH=$PATH:/usr/sbin:/sbin
# Guests are emulated also where /dev/kvm exists: nested in another VM, it often cannot run them.
export CAIRN_VM_ACCEL=tcg
cache=${XDG_CACHE_HOME:-$HOME/.cache}/cairn

# Prints `program:package` for the programs of a need.
programs_of() {
  case $1 in
    root) echo ip:iproute2 losetup:mount sfdisk:fdisk unshare:util-linux hostname:hostname kill:procps ;;
    namespace) echo ip:iproute2 unshare:util-linux xz:xz-utils ;;
    ceph) echo crushtool:ceph-base osdmaptool:ceph-base ;;
    fio) echo fio:fio ;;
    perf) echo perf:linux-perf ;;
    valgrind) echo valgrind:valgrind ;;
    libfuzzer) echo c++:g++ ;;
    iscsi) echo iscsi-test-cu:libiscsi-bin ;;
    nbd) echo nbdinfo:libnbd-bin nbdcopy:libnbd-bin ;;
    qemu-utils) echo qemu-img:qemu-utils qemu-io:qemu-utils ;;
    archives) echo qemu-img:qemu-utils xz:xz-utils zip:zip zstd:zstd ;;
    btrfs) echo mkfs.btrfs:btrfs-progs mount:mount ;;
    e2fsprogs) echo mkfs.ext4:e2fsprogs ;;
    curl) echo curl:curl ;;
    jq) echo jq:jq ;;
    script) echo script:bsdutils ;;
    time) echo time:time ;;
    gdb) echo gdb:gdb nm:binutils ;;
    nftables) echo nft:nftables ;;
    guests) echo qemu-system-x86_64:qemu-system-x86 busybox:busybox-static swtpm:swtpm ldd:libc-bin xz:xz-utils ;;
    rbd) echo rbd:ceph-common qemu-io:qemu-utils fio:fio ;;
    ceph-daemons) echo ceph-mon:ceph-mon ceph-osd:ceph-osd monmaptool:ceph-base ;;
    tgt) echo tgtd:tgt ;;
    ceph-clients | openstack | iscsi-guest) echo mmdebstrap:mmdebstrap ;;
    ceph-tests) echo xz:xz-utils ;;
    browser) echo chromium:chromium ;;
    uefi-disks) echo mformat:mtools grub-mkstandalone:grub-common ;;
    installer) echo xorriso:xorriso ;;
    iso) echo dpkg-shlibdeps:dpkg-dev mmdebstrap:mmdebstrap mksquashfs:squashfs-tools xorriso:xorriso mformat:mtools curl:curl ;;
    package) echo dpkg-shlibdeps:dpkg-dev lintian:lintian mmdebstrap:mmdebstrap systemd-nspawn:systemd-container ;;
    ansible) echo ansible-playbook:ansible-core openssl:openssl ;;
    managed) echo dpkg-shlibdeps:dpkg-dev mmdebstrap:mmdebstrap systemd-nspawn:systemd-container ;;
    server) echo dpkg-shlibdeps:dpkg-dev mmdebstrap:mmdebstrap systemd-nspawn:systemd-container dnsmasq:dnsmasq-base ;;
    cloud) echo mmdebstrap:mmdebstrap ssh:openssh-client curl:curl dnsmasq:dnsmasq-base ;;
    qemu-10) echo mmdebstrap:mmdebstrap patchelf:patchelf ;;
    linters) echo shellcheck:shellcheck flake8:flake8 mypy:mypy ;;
    python) echo python3:python3 ;;
  esac
}

is_known_need() { [ -n "$(programs_of "$1")" ] || [[ $1 =~ ^(javascript|promtool|schemathesis)$ ]]; }

missing_packages() {
  local pair
  for pair in $(programs_of "$1"); do
    type -P "${pair%%:*}" >/dev/null || echo "${pair##*:}"
  done | sort -u
  [ "$1" != guests ] || [ -e /usr/share/OVMF/OVMF_CODE_4M.fd ] || echo ovmf
  [[ $1 != uefi-disks && $1 != iso ]] || [ -e /usr/lib/grub/x86_64-efi ] || echo grub-efi-amd64-bin
  [ "$1" != iso ] || [ -e /usr/lib/grub/i386-pc ] || echo grub-pc-bin
  [ "$1" != installer ] || [ -e /usr/lib/ISOLINUX/isolinux.bin ] || echo isolinux
  [ "$1" != installer ] || [ -e /usr/lib/syslinux/modules/bios/ldlinux.c32 ] || echo syslinux-common
  [ "$1" != tgt ] || [ -e /usr/lib/tgt/backing-store/bs_rbd.so ] || echo tgt-rbd
  [ "$1" != rbd ] || compgen -G '/usr/lib*/*/qemu/block-rbd.so' >/dev/null || [ -e "$own_qemu" ] || echo qemu-block-extra
}

kernel=${CAIRN_GUEST_KERNEL:-$cache/guest-kernel}
promtool=${CAIRN_PROMTOOL:-$cache/promtool}
browser=${CAIRN_BROWSER_TOOLS:-$cache/browser}
schemathesis=${CAIRN_SCHEMATHESIS:-$cache/schemathesis}
debian=${CAIRN_GUEST_DEBIAN:-$cache/debian-12}
server=${CAIRN_GUEST_SERVER:-$cache/debian-12-server}
cloud=${CAIRN_GUEST_CLOUD:-$cache/debian-12-cloud}
iscsi_guest=${CAIRN_GUEST_ISCSI:-$cache/debian-12-iscsi}
managed=${CAIRN_GUEST_MANAGED:-$cache/debian-12-python}
# QEMU runs as a user of its own, who cannot enter a home directory.
own_qemu=/var/cache/cairn-tests/qemu
export PATH=$own_qemu/usr/bin:$cache/node/bin:$PATH
qemu_10=/var/cache/cairn-tests/debian-13-qemu
ceph_clients=${CAIRN_CEPH_CLIENTS:-$cache/debian-13-ceph-clients}
openstack=${CAIRN_OPENSTACK:-$cache/debian-13-openstack}
ceph_tests=${CAIRN_CEPH_TESTS:-$cache/ceph-18.2.7-tests}

qemu_candidate() { LC_ALL=C apt-cache policy qemu-system-x86 | awk '/Candidate: [0-9]/ { print $2 }'; }

# QEMU's packages depend on each other by exact version, so a newer qemu-utils from elsewhere keeps the others out.
has_newer_qemu_utils() {
  local installed
  installed=$(dpkg-query -Wf '${Version}' qemu-utils 2>/dev/null) && dpkg --compare-versions "$installed" gt "$(qemu_candidate)"
}

# Says what a need is, and how to get it.
advice() {
  local packages
  packages=$(missing_packages "$1" | xargs)
  if [ "$1" = root ] && ! has_namespaces; then
    echo "root, with the right to create network namespaces: run ./test as root"
  elif [ -n "$packages" ] && type -P apt-get >/dev/null; then
    echo "$1: sudo apt-get install --no-install-recommends $packages"
  elif [ -n "$packages" ]; then
    echo "$1: install what Debian calls $packages"
  elif [[ $1 == browser || $1 == javascript ]] && ! has_node; then
    echo "Node.js 26 or newer: install it from https://nodejs.org"
  else
    case $1 in
      namespace) echo "a network namespace: allow \`unshare --map-root-user --net\`, or run ./test as root" ;;
      guests)
        echo "a kernel for guests: unpack vmlinuz and the modules virtio*, pvpanic*, failover, net_failover, button, evdev," \
          "rbd, libceph, libcrc32c, gcm, ctr, ghash-generic and gf128mul of Debian's linux-image-cloud-amd64 into $kernel"
        ;;
      promtool) echo "promtool: install the package prometheus, and set CAIRN_PROMTOOL=/usr/bin/promtool" ;;
      schemathesis) echo "schemathesis: install Python 3 with venv and pip (Debian: python3-venv)" ;;
      browser) echo "playwright-core and axe-core: \`npm ci\` of tests/browser/package.json has failed" ;;
      package) echo "a fresh Debian 12 in $debian: run ./test as root on Debian" ;;
      ceph-clients) echo "a Debian 13 with Ceph's clients in $ceph_clients: run this as root on Debian" ;;
      openstack) echo "a Debian 13 with Glance's and Cinder's drivers in $openstack: run this as root on Debian" ;;
      qemu-10) echo "the QEMU of Debian 13 in $qemu_10: run this as root on Debian" ;;
      ceph-tests) echo "the source of Ceph 18.2.7 in $ceph_tests" ;;
      cloud) echo "a Debian 12 with cloud-init in $cloud: run this as root on Debian" ;;
      iscsi-guest) echo "a Debian 12 with open-iscsi in $iscsi_guest: run this as root on Debian" ;;
      managed) echo "a Debian 12 with Python in $managed: run this as root on Debian" ;;
      server) echo "a Debian 12 with a kernel in $server: run this as root on Debian" ;;
    esac
  fi
}

is_root() { [ "$(id -u)" = 0 ]; }
has_namespaces() { is_root && unshare --net true 2>/dev/null; }
may_install() { is_root && type -P apt-get >/dev/null; }

update_lists() {
  [ -z "${has_updated:-}" ] && may_install || return 0
  has_updated=1
  apt-get update -qq
}

apt_install() {
  may_install && update_lists || return 1
  local others
  if [[ " $* " =~ \ qemu-(system-x86|block-extra)\  ]] && has_newer_qemu_utils; then
    mapfile -t others < <(printf '%s\n' "$@" | grep -v '^qemu-')
    fetch "$own_qemu" make_own_qemu || return 1
    set -- "${others[@]}"
  fi
  # Unless all of QEMU's packages come together, apt removes one for another.
  [[ " $* " != *" qemu-system-x86 "* ]] || set -- "$@" qemu-utils ipxe-qemu seabios
  [[ " $* " != *" qemu-block-extra "* ]] || set -- "$@" qemu-utils
  (($#)) || return 0
  echo "installing $*" >&2
  apt_get install "$@"
}

apt_get() {
  DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 -y -qq --no-install-recommends --no-remove "$@" >/dev/null
}

# Unpacks the distribution's QEMU, and installs only its libraries and firmware. It finds its modules beside itself.
make_own_qemu() {
  local version package depends
  version=$(qemu_candidate)
  apt-get download -qq -o APT::Sandbox::User=root qemu-{system-x86,system-common,block-extra,utils}="$version" qemu-system-data &&
    apt_get install seabios ipxe-qemu || return 1
  for package in ./*.deb; do
    depends=$(dpkg-deb -f "$package" Depends | tr , '\n' | grep -v '^ *qemu-' | paste -sd,) || depends=
    { [ -z "$depends" ] || apt_get satisfy "$depends"; } && dpkg-deb -x "$package" result || return 1
  done
  ln -s /usr/share/seabios/* /usr/lib/ipxe/qemu/* result/usr/share/qemu/ 2>/dev/null || true
}

# fetch TARGET FUNCTION: calls the function in an empty directory, and moves the `result` that it makes to the target.
# So a fetch that is interrupted leaves nothing that looks complete.
fetch() {
  local work status=0
  echo "fetching $1" >&2
  mkdir -p "$(dirname "$1")" && work=$(mktemp -d "$1.XXXXXX") || return 1
  { (cd "$work" && "$2") && rm -rf "$1" && mv -T "$work/result" "$1"; } || status=1
  rm -rf "$work"
  return "$status"
}

# Unpacks a Debian package into `files`, without installing it.
unpack() {
  apt-get download -qq -o APT::Sandbox::User="$(id -un)" "$1" && dpkg-deb -x ./*.deb files
}

make_kernel() {
  unpack "$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image-/ { print $2; exit }')" &&
    mkdir result && cp files/boot/vmlinuz-* result/vmlinuz &&
    find files -regextype posix-extended -regex '.*/(virtio.*|pvpanic.*|(net_)?failover|button|evdev)\.ko.*' -exec cp -t result {} + &&
    find files -regextype posix-extended -regex '.*/(rbd|libceph|libcrc32c|gcm|ctr|ghash-generic|gf128mul)\.ko.*' -exec cp -t result {} +
}

# Installing the package would start the server.
make_promtool() { unpack prometheus && mv files/usr/bin/promtool result; }

make_browser() {
  mkdir result && cp "$OLDPWD"/tests/browser/package*.json result && npm ci --prefix result --no-audit --no-fund --silent
}

debian_mirror() {
  local mirror
  # shellcheck disable=SC2016 # apt expands these
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | head -n 1)
  mirror=${mirror:-http://deb.debian.org/debian}
  echo "${mirror%/}"
}

# make_debian [OPTION...]: takes more options for mmdebstrap.
make_debian() {
  mmdebstrap --quiet --variant=minbase --include=systemd,systemd-sysv,fdisk --dpkgopt=force-unsafe-io "$@" bookworm result \
    "deb $(debian_mirror) bookworm main" &&
    rm -f result/etc/hostname # Each machine gets a name of its own.
}

# Its machines reach no mirror.
make_managed() { make_debian --include=python3 && : >result/etc/apt/sources.list; }

make_virtio_initramfs() {
  chroot result sh -c 'cd /lib/modules && mktirfs -m no -M no --include-modules=virtio_pci,virtio_blk -o /boot/initrd.img-* *'
}

make_server() {
  make_debian --include=linux-image-cloud-amd64,tiny-initramfs,udev,dbus,needrestart,nftables,iproute2,qemu-system-x86 \
    --include=lvm2,mdadm,procps,nfs-kernel-server,ifupdown,ifenslave,bridge-utils,systemd-resolved,iputils-ping \
    --include=apparmor,swtpm &&
    make_virtio_initramfs
}

make_iscsi_guest() {
  make_debian --include=linux-image-cloud-amd64,tiny-initramfs,udev,iproute2,e2fsprogs,open-iscsi,multipath-tools &&
    make_virtio_initramfs
}

# With NoCloud as its only data source, cloud-init asks no metadata service. Without random addresses, the
# emulator translates each library only once.
make_cloud() {
  make_debian --include=linux-image-cloud-amd64,tiny-initramfs,udev,dbus,cloud-init,qemu-guest-agent,openssh-server \
    --include=sudo,ifupdown,iputils-ping,e2fsprogs,nfs-kernel-server --dpkgopt='path-exclude=/usr/share/'{doc,locale,man}'/*' &&
    make_virtio_initramfs &&
    systemctl --quiet --root result disable nfs-server nfs-blkmap nfs-client.target rpcbind.service rpcbind.socket &&
    printf 'datasource_list: [ NoCloud ]\nlocale: false\n' >result/etc/cloud/cloud.cfg.d/99_nocloud.cfg &&
    printf 'DefaultTimeoutStartSec=20min\nDefaultDeviceTimeoutSec=20min\n' >>result/etc/systemd/system.conf &&
    echo kernel.randomize_va_space=0 >result/etc/sysctl.d/emulated.conf &&
    : >result/etc/resolv.conf
}

# The program is bound to the libraries beside it, so that it runs outside a chroot. `path` has nothing else.
make_qemu_10() {
  local libraries=$qemu_10/usr/lib/x86_64-linux-gnu
  mmdebstrap --quiet --variant=extract --include=qemu-system-x86 trixie result "deb $(debian_mirror) trixie main" &&
    patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" --force-rpath --set-rpath "$libraries" \
      result/usr/bin/qemu-system-x86_64 &&
    mkdir result/path && ln -s ../usr/bin/qemu-system-x86_64 result/path && rm -rf result/var/cache/apt
}

make_ceph_clients() {
  mmdebstrap --quiet --variant=essential --dpkgopt=force-unsafe-io --include=ceph-common,python3-pytest,python3-pytest-timeout \
    --include=libvirt-daemon,libvirt-daemon-driver-storage-rbd,libvirt-daemon-driver-secret,libvirt-clients \
    --include=linux-image-cloud-amd64,tiny-initramfs,udev,busybox,e2fsprogs trixie result "deb $(debian_mirror) trixie main"
}

# The packages are only unpacked: their scripts would set up services, and compile Python for minutes.
make_openstack() {
  mmdebstrap --quiet --variant=extract --include=base-files,coreutils,dash,grep,ceph-common \
    --include=python3-pytest,python3-cinder,python3-glance-store trixie result "deb $(debian_mirror) trixie main" &&
    cat result/usr/share/ca-certificates/mozilla/* >result/etc/ssl/certs/ca-certificates.crt &&
    echo root:x:0:0::/root:/bin/sh >result/etc/passwd && rm -rf result/var/cache/apt
}

# Ceph's tests have another licence, so they are not in this repository.
make_ceph_tests() {
  /usr/lib/apt/apt-helper -qq -o APT::Sandbox::User="$(id -un)" download-file \
    "$(debian_mirror)/pool/main/c/ceph/ceph_18.2.7+ds.orig.tar.xz" "$PWD/source.tar.xz" \
    SHA256:71c0795fa0d6312ec7b57dee4031559b7e62e086a78e6ae1ad8549e0b351e28f &&
    mkdir result && tar -xf source.tar.xz -C result --strip-components=1 --wildcards \
    '*/src/test/pybind' '*/src/test/librbd/rbdrw.py' '*/qa/workunits/rbd'
}

# A virtual environment cannot be moved. The list of its packages comes last, and says that it is complete.
get_schemathesis() {
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv || return 1
  echo "fetching $schemathesis" >&2
  python3 -m venv --clear "$schemathesis" &&
    "$schemathesis/bin/pip" install --quiet --disable-pip-version-check -r tests/cluster/schemathesis.txt &&
    cp tests/cluster/schemathesis.txt "$schemathesis/packages.txt"
}

has_node() { [[ $(node --version 2>/dev/null) =~ ^v([0-9]+) ]] && ((BASH_REMATCH[1] >= 26)); }

# Debian's is too old.
get_node() {
  has_node || { type -P micromamba >/dev/null && micromamba create -y -q -p "$cache/node" -c conda-forge 'nodejs>=26' && hash -r; }
}

fetch_from_apt() { type -P apt-get >/dev/null && update_lists && fetch "$@"; }

# Gets what a need lacks, as far as this user may. Fails if something is still missing.
provide() {
  local packages
  [ "$1" != root ] || has_namespaces || return 1
  mapfile -t packages < <(missing_packages "$1")
  ((${#packages[@]} == 0)) || apt_install "${packages[@]}" || return 1
  case $1 in
    namespace) has_namespaces || unshare --map-root-user --net true 2>/dev/null ;;
    guests) { [ -e "$kernel/vmlinuz" ] && compgen -G "$kernel/rbd.ko*" >/dev/null; } || fetch_from_apt "$kernel" make_kernel ;;
    promtool) [ -e "$promtool" ] || fetch_from_apt "$promtool" make_promtool ;;
    schemathesis) cmp -s tests/cluster/schemathesis.txt "$schemathesis/packages.txt" || get_schemathesis ;;
    javascript) get_node ;;
    browser) get_node && { cmp -s tests/browser/package-lock.json "$browser/package-lock.json" || fetch "$browser" make_browser; } ;;
    package) [ -e "$debian/usr/sbin/sfdisk" ] || { is_root && fetch_from_apt "$debian" make_debian; } ;;
    server) [ -e "$server/usr/bin/swtpm" ] || { is_root && fetch_from_apt "$server" make_server; } ;;
    iscsi-guest) [ -e "$iscsi_guest" ] || { is_root && fetch_from_apt "$iscsi_guest" make_iscsi_guest; } ;;
    managed) [ -e "$managed" ] || { is_root && fetch_from_apt "$managed" make_managed; } ;;
    cloud) [ -e "$cloud/usr/sbin/exportfs" ] || { is_root && fetch_from_apt "$cloud" make_cloud; } ;;
    ceph-clients) [ -e "$ceph_clients" ] || { is_root && fetch_from_apt "$ceph_clients" make_ceph_clients; } ;;
    qemu-10) [ -e "$qemu_10" ] || { is_root && fetch_from_apt "$qemu_10" make_qemu_10; } ;;
    openstack) [ -e "$openstack" ] || { is_root && fetch_from_apt "$openstack" make_openstack; } ;;
    ceph-tests) [ -e "$ceph_tests" ] || fetch_from_apt "$ceph_tests" make_ceph_tests ;;
  esac
}

get_nextest() {
  PATH=$PATH:$cache/nextest/bin
  # In the checkout, a mistake in cargo's configuration would look like a missing nextest.
  (cd / && cargo nextest --version) &>/dev/null || cargo install --locked --root "$cache/nextest" cargo-nextest@0.9.155
}

# Runs a command, and passes a SIGTERM on to it. The shell waits for it, which would otherwise go on without the lock
# of .ci/run.
stoppable() {
  env --default-signal=INT,QUIT "$@" <&0 &
  trap 'kill $! 2>/dev/null || :; wait; exit 143' TERM
  trap 'wait; exit 130' INT
  wait $!
}
