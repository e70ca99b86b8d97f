//! What the certificate of a hypervisor can do, and how soon it can do nothing any more.

use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, report_time};
use cairn_admin::session::{Session, block_on};
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;

/// Requests that need more than the pool `vms`, and what the refusal says.
const REFUSED: [(&str, &str); 17] = [
    ("image ls other", "operation not permitted"),
    ("image create other/mine --size 8MiB", "operation not permitted"),
    ("image export other/secret -", "operation not permitted"),
    ("object ls other", "operation not permitted"),
    ("pool create mine --pg-num 8", "client.hv1 may not change pools"),
    ("pool set vms size 1 --yes", "client.hv1 may not change pools"),
    ("pool rm vms --confirm vms", "client.hv1 may not change pools"),
    ("osd out 0", "client.hv1 may not change OSDs"),
    ("osd destroy 0 --yes", "client.hv1 may not change OSDs"),
    ("osd set pause", "client.hv1 may not change flags or the blocklist"),
    ("osd blocklist add host:n1", "client.hv1 may not change flags or the blocklist"),
    ("osd blocklist add SESSION", "client.hv1 may not fence session "),
    ("pg mark-unfound-lost 1.0 --yes", "operation not permitted"),
    ("pg scrub 1.0", "operation not permitted"),
    ("mon rm a --dir .cairn", "client.hv1 may not change the monitors"),
    ("auth revoke admin", "client.hv1 may not change who may connect"),
    ("auth rm admin", "client.hv1 may not change who may connect"),
];

/// The arguments of a command with the certificate of the hypervisor.
fn as_hv1(line: &str) -> Vec<&str> {
    ["--conf", "hv1/cairn.toml"].into_iter().chain(line.split(' ')).collect()
}

#[test]
fn a_hypervisor_uses_its_pool_alone_and_nothing_after_it_is_revoked() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["pool", "create", "other", "--pg-num", "8"]);
    cluster.ok(&["image", "create", "other/secret", "--size", "8MiB"]);
    cluster.ok(&["image", "create", "vms/disk", "--size", "8MiB"]);
    cluster.ok(&["auth", "create", "hv1", "--kind", "hypervisor", "--pool", "vms"]);
    let mode = |name: &str| cluster.path(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("hv1"), mode("hv1/key.pem")), (0o700, 0o600));

    // An operator's gateway owns a lock: only an operator may fence it.
    let mut operators = Served::start(&cluster, "other/secret");
    let taken = cluster.run(&["nbd", "serve", "other/secret", "--socket", "second.sock"]);
    let said = String::from_utf8_lossy(&taken.stderr).into_owned();
    let session = said.split("session ").nth(1).and_then(|rest| rest.split([' ', ';', ',']).next()).unwrap();
    for (line, says) in REFUSED {
        let line = line.replace("SESSION", &format!("session:{session}"));
        cluster.refused(&as_hv1(&line), says);
    }
    assert!(operators.stop().success());

    // Its own pool works, also when a gateway has died with the lock: first an operator's, then its own.
    Served::start(&cluster, "vms/disk").kill();
    for line in ["status", "image create vms/own --size 8MiB", "image ls vms", "image rm vms/own"] {
        cluster.ok(&as_hv1(line));
    }
    Served::start_as(&cluster, "hv1/cairn.toml", "vms/disk").kill();
    let mut served = Served::start_as(&cluster, "hv1/cairn.toml", "vms/disk");
    let load = Load::start(&served.socket, Blocks::zeros(64));
    load.wait_for_answers(100, SOON);

    let revoked = Instant::now();
    cluster.ok(&["auth", "revoke", "hv1"]);
    let status = served.ended();
    report_time("until a gateway with a revoked certificate ends", revoked.elapsed());
    assert!(!status.success(), "{status}");
    drop(load);
    cluster.refused(&as_hv1("image ls vms"), "is revoked");
    // Its disk is free for others.
    assert!(Served::start(&cluster, "vms/disk").stop().success());
}

#[test]
fn a_monitoring_key_reads_no_password_hash() {
    let cluster = Cluster::small("1GiB");
    std::fs::write(cluster.path("password"), "correct horse").unwrap();
    let create = "vm create web --disk 1MiB --net none --no-start --user ann --password-file password";
    cluster.ok(&Vec::from_iter(create.split(' ')));
    cluster.ok(&["auth", "create", "watcher", "--kind", "monitoring"]);
    let hash = |conf: &str| {
        let conf = cairn_conf::ClientConf::load(&cluster.path(conf)).unwrap();
        let read = async { Ok(Session::start(&conf).await?.mon.vm(&"web".parse()?).await?) };
        block_on(read).unwrap().hardware.cloud_init.password_hash.unwrap().0
    };
    assert!(hash(".cairn/cairn.toml").starts_with('$'));
    assert_eq!(hash("watcher/cairn.toml"), "*");
}
