//! No machine is special: certificates are signed and renewed whichever is lost, and whatever the clocks do.
//!
//! Needs: root, qemu-utils

use crate::harness::hosts::{Host, Hosts};
use crate::harness::vm::console;
use crate::harness::{is_clean, soon};
use crate::vms::{create, last, next};
use cairn_conf::{ClientConf, Layout, NodeConf, lifetime};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::UNIX_EPOCH;

const OSD: [&str; 6] = ["osd", "create", "--size", "1GiB", "--dir", "DIR"];
const RECOVER: [&str; 4] = ["auth", "recover", "--dir", "DIR"];
const REPLACE: [&str; 4] = ["auth", "replace-authority", "--dir", "DIR"];

fn layout(host: &Host) -> Layout {
    Layout::new(host.path("cluster"))
}

/// The JSON of a command; null while it fails.
fn ask(host: &Host, command: &[&str]) -> Value {
    serde_json::from_slice(&host.run(&[command, &["--format", "json"]].concat()).stdout).unwrap_or_default()
}

#[track_caller]
fn wait_for_quorum(host: &Host, size: usize) {
    host.wait_for("the quorum", |status| {
        status["mon"]["quorum"].as_array().unwrap().len() == size && status["mon"]["changing"] == false
    });
}

#[track_caller]
fn wait_for_signers(host: &Host, names: &[&str]) {
    soon("the signers", || {
        let listed = ask(host, &["auth", "signers"]);
        listed["signers"].as_array().is_some_and(|all| all.iter().map(|one| &one["name"]).eq(names))
    });
}

#[track_caller]
fn wait_until_gone(host: &Host, code: &str) {
    host.wait_for(code, |status| status["health"]["checks"][code].is_null());
}

/// Makes a cluster without OSDs of the first three machines.
fn found(hosts: &[Host]) {
    hosts[0].init();
    hosts[1..3].iter().for_each(|host| host.join(&hosts[0].invite()));
    wait_for_quorum(&hosts[0], 3);
    // A machine that is switched off sooner does not know whom to ask.
    for host in &hosts[..3] {
        soon("it knows the monitors", || {
            ClientConf::load(&layout(host).client_conf()).unwrap().monitors.len() == 3
        });
    }
}

fn with_clocks(count: usize) -> Hosts {
    let hosts = Hosts::new(count);
    set_clocks(hosts.all(), 0);
    hosts
}

fn set_clocks(hosts: &[Host], day: u64) {
    hosts.iter().for_each(|host| host.set_clock_ahead(day * 86_400));
}

/// The day on which a certificate was signed, from today on.
fn day_of(certificate: &Path) -> u64 {
    let (begins_s, now_s) =
        (lifetime(certificate).unwrap().start.0 / 1000, UNIX_EPOCH.elapsed().unwrap().as_secs());
    // It begins a day early. The other half rounds.
    (begins_s + 129_600 - now_s) / 86_400
}

fn is_signed_on(host: &Host, day: u64) -> bool {
    layout(host).identities().unwrap().iter().all(|files| day_of(&files.cert) == day)
}

#[track_caller]
fn wait_for_renewal(hosts: &[Host], day: u64) {
    for host in hosts {
        soon(&format!("{} renews on day {day}", host.name), || is_signed_on(host, day));
    }
}

fn wait_until_it_knows_signers(host: &Host) {
    let path = host.path("cluster/ca/signers");
    soon("it knows the signers", || {
        std::fs::read_to_string(&path).is_ok_and(|text| text.lines().count() == 3)
    });
}

#[test]
fn machines_and_osds_are_added_without_the_first_machine() {
    let hosts = Hosts::new(4);
    let [first, second, third, fourth] = hosts.all() else { panic!() };
    found(hosts.all());
    first.switch_off();
    wait_for_quorum(second, 2);
    second.ok(&OSD);
    fourth.join(&third.invite());
    fourth.ok(&OSD);
    assert!(!layout(fourth).ca_key().exists(), "it has no monitor");
    first.switch_on();
    wait_for_quorum(second, 3);
    wait_until_it_knows_signers(first);

    let said = second.ok(&["node", "rm", "n1"]);
    assert!(said.contains("The CA key stays on n2, n3. n1 deletes its copy"), "{said}");
    wait_for_signers(fourth, &["n2", "n3", "n4"]);
    soon("the removed machine deletes its key", || !layout(first).ca_key().exists());
}

/// With `CAIRN_OLD_PROGRAM`, that program makes the cluster.
#[test]
#[ignore = "takes a minute; `./test --long processes` runs it"]
fn a_saved_key_replaces_the_only_one() {
    let (mut hosts, programs) = (Hosts::new(4), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    hosts.run_programs_in(programs.path());
    let [first, second, third, fourth] = hosts.all() else { panic!() };
    let install = |program: PathBuf, name: &str| {
        std::fs::copy(program, programs.path().join(name)).unwrap();
        hosts.all().iter().for_each(|host| host.put_program(&programs.path().join(name)));
    };
    let new = PathBuf::from(env!("CARGO_BIN_EXE_cairn"));
    install(std::env::var_os("CAIRN_OLD_PROGRAM").map_or(new.clone(), PathBuf::from), "old");
    found(hosts.all());
    hosts.all().iter().for_each(Host::switch_off);
    install(new, "new");
    let conf = |host| NodeConf::load(&layout(host)).unwrap().unwrap();
    for host in [second, third] {
        // As earlier releases left it.
        let _ = std::fs::remove_file(layout(host).ca_key());
        conf(host).set_authority(&layout(host), conf(first).authority).unwrap();
        host.switch_on();
    }
    second.wait_for_health("the CA key is only on n1");
    wait_for_signers(second, &["n1"]);
    second.wait_for_health("n1 does not answer");
    second.refused(&["node", "rm", "n1"], "no running machine but n1 has the CA key");
    second.ok(&["node", "rm", "n1", "--last-key"]);
    second.wait_for_health("no machine has the CA key");
    third.refused(&OSD, "cairn auth recover --key FILE");

    second.refused(
        &[&RECOVER[..], &["--key", "cluster/client.n2/key.pem"]].concat(),
        "as this cluster's ca.key",
    );
    second.ok(&[&RECOVER[..], &["--key", layout(first).ca_key().to_str().unwrap()]].concat());
    wait_for_signers(second, &["n2", "n3"]);
    fourth.join(&third.invite());
    fourth.ok(&OSD);
    wait_until_gone(fourth, "AUTH_SIGNERS");
}

#[test]
#[ignore = "takes a minute; `./test --long processes` runs it"]
fn a_wrong_clock_signs_nothing() {
    let hosts = with_clocks(3);
    let [first, second, _] = hosts.all() else { panic!() };
    found(hosts.all());
    let restart = |day| {
        first.switch_off();
        set_clocks(&hosts.all()[..1], day);
        first.switch_on();
        wait_for_quorum(first, 3);
    };
    restart(400);
    first.ok(&["auth", "create", "watcher", "--kind", "monitoring", "--dir", "DIR"]);
    assert_eq!(day_of(&first.path("watcher/cert.pem")), 0);
    second.wait_for_health("the clock of n1 is ");
    first.refused(&REPLACE, "its clock and a monitor's differ");
    assert!(hosts.all().iter().all(|host| is_signed_on(host, 0)));

    // An operator is wrong about the clock. With the right time, the machine repairs that by itself.
    first.switch_off();
    set_clocks(&hosts.all()[..1], 2000);
    first.refused(&RECOVER, "--trust-clock");
    first.ok(&[&RECOVER[..], &["--trust-clock"]].concat());
    assert!(is_signed_on(first, 2000));
    restart(0);
    wait_for_renewal(hosts.all(), 0);
    wait_until_gone(first, "NODE_CLOCK_SKEW");
}

#[test]
#[ignore = "takes three minutes; `./test --long processes` runs it"]
fn machines_return_after_their_certificates_have_expired() {
    let hosts = with_clocks(4);
    let (all, three) = (hosts.all(), &hosts.all()[..3]);
    let [first, second, third, fourth] = all else { panic!() };
    found(all);
    fourth.join(&first.invite());
    fourth.ok(&OSD);
    let osd_returns = || fourth.wait_for("its OSD is up", |status| status["osd"]["up"] == 1);
    let stop_fourth = || fourth.ok(&["down", "--dir", "DIR"]);

    // One machine is off for four years.
    stop_fourth();
    for day in [700, 1400] {
        set_clocks(all, day);
        wait_for_renewal(three, day);
    }
    fourth.switch_on();
    wait_for_renewal(all, 1400);
    osd_returns();

    // All are. One can only trust its operator, and two confirm each other's clocks.
    three.iter().for_each(wait_until_it_knows_signers);
    stop_fourth();
    three.iter().for_each(Host::switch_off);
    // By then, the CA's own certificate has expired too.
    set_clocks(all, 11_000);
    let recovered = first.json(&[&RECOVER[..], &["--trust-clock"]].concat());
    assert_eq!(recovered["renewed"], json!(["client.n1", "mon.n1", "mgr.n1"]));
    three.iter().for_each(Host::switch_on);
    wait_for_renewal(three, 11_000);
    wait_for_quorum(third, 3);
    third.wait_for_health("the certificate of client.n4 has expired: its renewal is overdue");
    third.wait_for_health("the certificate of the CA has expired");

    // One machine begins to replace the CA, and another finishes. The one that is off misses it.
    second.ok(&REPLACE);
    let finish = [&REPLACE[..], &["--finish"]].concat();
    soon("only n4 has old certificates", || {
        let said = String::from_utf8(third.run(&finish).stderr).unwrap();
        said.contains("client.n4")
            && ["n1", "n2", "n3", "client.authority"].iter().all(|name| !said.contains(name))
    });
    third.ok(&[&finish[..], &["--force"]].concat());
    let trusted = |host| std::fs::read_to_string(layout(host).ca_cert()).unwrap();
    soon("all trust one CA", || three.iter().all(|host| trusted(host).matches("BEGIN").count() == 1));
    fourth.refused(&RECOVER, "give a string of `cairn node invite`");
    fourth.ok(&[&RECOVER[..], &[&first.invite()]].concat());
    fourth.switch_on();
    osd_returns();
    wait_until_gone(fourth, "AUTH_EXPIRES");
}

#[test]
#[ignore = "takes four minutes; `./test --long processes` runs it"]
fn gateways_and_mirrors_outlive_their_first_certificates() {
    let hosts = with_clocks(2);
    let [east, west] = hosts.all() else { panic!() };
    for host in hosts.all() {
        host.init();
        host.ok(&OSD);
        host.ok(&["pool", "create", "vms", "--size", "1"]);
        host.wait_for("the pool is clean", is_clean);
    }
    let string = west.ok(&["peer", "invite", "--pool", "vms", "--name", "east", "--dir", "DIR"]);
    east.ok(&["peer", "add", "west", string.trim()]);
    east.ok(&["image", "create", "vms/disk", "--size", "4MiB"]);
    let serve = ["nbd", "serve", "vms/disk", "--read-only", "--listen", "127.0.0.1:10809"];
    let mut gateway = east.command(&serve).stdout(Stdio::null()).spawn().unwrap();
    // GnuTLS asks `time`, which the library for the clock replaces too.
    let connect = "mkdir -p certs && cp cluster/ca/ca.pem certs/ca-cert.pem \
        && cp cluster/client.n1/cert.pem certs/client-cert.pem && cp cluster/client.n1/key.pem certs/client-key.pem \
        && qemu-img info --object tls-creds-x509,id=tls0,endpoint=client,sanity-check=off,dir=certs \
        --image-opts driver=nbd,host=127.0.0.1,port=10809,export=vms/disk,tls-creds=tls0,tls-hostname=client.n1";
    soon("the gateway serves", || east.shell(connect).status.success());
    let expires = || {
        let listed = ask(west, &["auth", "ls"]);
        listed.as_array()?.iter().find(|entity| entity["name"] == "client.east")?["expires"].as_u64()
    };
    for day in [700, 1400] {
        let before = expires().unwrap();
        set_clocks(hosts.all(), day);
        wait_for_renewal(hosts.all(), day);
        soon("QEMU accepts the gateway's certificate", || east.shell(connect).status.success());
        soon("the other cluster renews its certificate", || expires() > Some(before));
    }
    east.ok(&["schedule", "add", "vms/disk", "--every", "5s", "--keep", "1h", "--to", "west:vms"]);
    soon("the mirror is made", || ask(east, &["schedule", "ls"])[0]["copied_ms"].is_u64());
    gateway.kill().unwrap();
    gateway.wait().unwrap();
}

// Needs: guests
#[test]
#[ignore = "takes eight minutes; `./test --long processes` runs it"]
fn a_guest_outlives_all_original_machines_and_ten_years() {
    let hosts = with_clocks(6);
    let all = hosts.all();
    found(all);
    all[..3].iter().for_each(|host| drop(host.ok(&OSD)));
    all[0].wait_for("the pool is clean", is_clean);
    let (outside, client) = (&all[5], all[5].path("watcher"));
    all[0].ok(&[
        "auth",
        "create",
        "watcher",
        "--kind",
        "monitoring",
        "--out",
        client.to_str().unwrap(),
        "--dir",
        "DIR",
    ]);
    let data: Vec<u8> = (0..2u32 << 20).flat_map(u32::to_le_bytes).collect();
    std::fs::write(all[0].path("data"), &data).unwrap();
    all[0].ok(&["image", "import", "data", "vms/data"]);

    let (mut runs_on, mut lines) = create(all);
    let mut lose = |lost: &Host, other: &Host| {
        let written = last(&lines).max(next(&lines, "synced"));
        lost.cut_power();
        if lost.name == runs_on.name {
            let (written, mut vm) = (written.max(last(&lines)), Value::Null);
            soon("the VM runs elsewhere", || {
                vm = ask(other, &["vm", "ls"])[0].clone();
                vm["state"] == "started" && vm["node"] != lost.name.as_str()
            });
            runs_on = all.iter().find(|host| vm["node"] == host.name.as_str()).unwrap();
            lines = console(runs_on, "web");
            let found = next(&lines, "found");
            assert!(found >= written, "the guest had written {written}, and its disk has {found}");
        }
        other.wait_for_health(&format!("{} does not answer", lost.name));
    };
    for four in all.windows(4) {
        let [lost, other, inviter, fresh] = four else { panic!() };
        lose(lost, other);
        std::fs::remove_dir_all(lost.path("cluster")).unwrap();
        other.ok(&["node", "rm", &lost.name]);
        fresh.join(&inviter.invite());
        fresh.ok(&OSD);
        wait_for_quorum(fresh, 3);
        fresh.wait_for("the pool is clean", is_clean);
        fresh.wait_for_health("HEALTH_OK");
        outside.ok(&["status", "--conf", "watcher/cairn.toml"]);
    }
    let new = &all[3..];
    new[0].ok(&["auth", "revoke", "watcher"]);
    for day in (1..=7).map(|step| step * 523) {
        set_clocks(new, day);
        wait_for_renewal(new, day);
        wait_until_gone(&new[0], "AUTH_EXPIRES");
    }
    // All deep scrubs are overdue now, and take their turns.
    let mut overdue = Some(u64::MAX);
    while overdue.is_some() {
        let count = |status: &Value| status["health"]["checks"]["PG_NOT_DEEP_SCRUBBED"]["count"].as_u64();
        overdue = count(&new[0].wait_for("another PG is scrubbed", |status| count(status) < overdue));
    }

    // Only with its renewed certificates does a machine return, and the guest start elsewhere.
    let vm = ask(outside, &["vm", "ls"])[0].clone();
    let (lost, others): (Vec<_>, Vec<_>) = new.iter().partition(|host| vm["node"] == host.name.as_str());
    lose(lost[0], others[0]);
    lost[0].switch_on();
    lost[0].wait_for_health("HEALTH_OK");
    assert!(lost[0].run(&["image", "export", "vms/data", "-"]).stdout == data);
    for host in new {
        let stale = host
            .shell(r"grep -E '10\.77\.0\.[123]:' cluster/*.toml cluster/*/daemon.toml cluster/ca/signers");
        assert_eq!(stale.status.code(), Some(1), "{stale:?}");
    }
}

#[test]
fn a_gateway_renews_its_certificate() {
    let hosts = with_clocks(1);
    let host = &hosts.all()[0];
    host.init();
    host.ok(&OSD);
    host.ok(&["pool", "create", "vms", "--size", "1"]);
    host.ok(&["image", "create", "vms/disk", "--size", "4MiB"]);
    let (client, socket) = (host.path("hv"), host.path("nbd.sock"));
    let out = client.to_str().unwrap();
    host.ok(&["auth", "create", "hv", "--kind", "hypervisor", "--pool", "vms", "--out", out, "--dir", "DIR"]);
    set_clocks(hosts.all(), 700);
    wait_for_renewal(hosts.all(), 700);
    let conf = format!("{out}/cairn.toml");
    let serve = ["--conf", &conf, "nbd", "serve", "vms/disk", "--socket", socket.to_str().unwrap()];
    let mut gateway = host.command(&serve).stdout(Stdio::null()).spawn().unwrap();
    soon("the gateway renews", || day_of(&client.join("cert.pem")) == 700);
    gateway.kill().unwrap();
    gateway.wait().unwrap();
    // Its first certificate has ended by then.
    set_clocks(hosts.all(), 1200);
    soon("the key still works", || host.run(&["--conf", &conf, "image", "ls", "vms"]).status.success());
}
