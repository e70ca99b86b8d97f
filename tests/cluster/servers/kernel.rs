//! What needs Debian's own kernel: NFS and AppArmor.
//!
//! Needs: root, e2fsprogs, nftables, guests, server

use super::emulated::{IFUPDOWN, Server};
use crate::harness::hosts::Hosts;
use crate::harness::soon;

/// Allows less than Ubuntu's profile, which has the same hook for local rules.
const PROFILE: &str = r"include <tunables/global>\nprofile swtpm /usr/bin/swtpm {\ninclude <abstractions/base>\ninclude <abstractions/openssl>\ninclude <local/usr.bin.swtpm>\n/usr/bin/swtpm mr,\n}\n";

impl Server<'_> {
    fn backs_up_to_nfs(&self) {
        self.ok(r"install -d -m 777 '/srv/my nas'; printf '[nfsd]\ngrace-time=10\nlease-time=10\n' >/etc/nfs.conf; systemctl start nfs-server");
        self.ok("exportfs -o rw,root_squash,no_subtree_check '127.0.0.1:/srv/my nas'");
        assert!(
            self.run("cairn backup target add nas --nfs 127.0.0.1:/none")
                .unwrap_err()
                .contains("cannot mount 127.0.0.1:/none")
        );
        self.ok("cairn backup target add nas --nfs '127.0.0.1:/srv/my nas/'; umount /mnt/cairn/nas; cairn backup create v; ls '/srv/my nas'/*/");
        assert_eq!(
            self.ok("cairn backup restore v --as copy >/dev/null 2>&1; grep -c /mnt/cairn/nas /proc/mounts"),
            "1\n"
        );
        self.ok("cairn backup target rm nas --force; rmdir /mnt/cairn");
    }

    fn runs_a_confined_tpm(&self) {
        self.ok(&format!("cd /etc/apparmor.d; printf '{PROFILE}' >usr.bin.swtpm; : >local/usr.bin.swtpm; apparmor_parser -r usr.bin.swtpm"));
        self.cairn("rule add nodes v --on n3 --strict");
        soon("without the rules of the package, swtpm is denied", || {
            assert!(!self.first.run(&["vm", "start", "v"]).status.success());
            self.run("dmesg | grep 'DENIED.*swtpm.*/var/lib/cairn'").is_ok()
        });
        self.cairn("vm stop v");
        self.ok("DPKG_MAINTSCRIPT_PACKAGE=cairn sh /postinst configure");
        soon("the VM runs", || self.first.run(&["vm", "start", "v"]).status.success());
        soon("the TPM has a state", || {
            self.run("find /var/lib/cairn -name tpm2-00.permall | grep .").is_ok()
        });
        let profile = self.ok("cat /proc/$(pgrep -nx swtpm)/attr/current");
        assert_eq!(profile.trim(), "swtpm (enforce)");
    }
}

#[test]
#[ignore = "takes minutes: ./test --long servers"]
fn an_nfs_target_is_mounted_when_needed_and_swtpm_works_under_apparmor() {
    let hosts = Hosts::with_one_network(2);
    let server = Server::join(&hosts, IFUPDOWN);
    server.cairn("vm create v --disk 2MiB --memory 64MiB --cpus 1 --cpu x86-64-v2 --tpm on --max-restart 0 --max-relocate 0 --no-start");
    server.backs_up_to_nfs();
    server.runs_a_confined_tpm();
}
