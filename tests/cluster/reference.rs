//! Runs every command of `docs/reference/output.md` on a cluster, and checks that it prints the JSON keys that the
//! document lists.
//!
//! Needs: fio

use crate::harness::{Cluster, soon};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

/// The commands in an order in which each can succeed. The cluster has three OSDs and one monitor.
const COMMANDS: &str = "
    versions
    upgrade
    upgrade --conf .cairn/cairn.toml finish
    upgrade finish
    upgrade require-clients --yes
    mon ls
    mon add b
    mon rm b
    osd ls
    osd tree
    osd df
    osd slow-ops
    df
    balancer off
    balancer status
    balancer on
    ceph enable
    ceph status
    ceph disable
    config set mon_osd_down_out_interval_ms 30min
    config ls
    config rm mon_osd_down_out_interval_ms
    config ratios 80% 0.9 95%
    osd set noout
    osd unset noout
    osd reweight osd.0 0.9
    osd reweight osd.0 1
    osd crush class ssd 0 1 2
    osd crush rack r1 n1 --dry-run
    osd crush weight osd.0 1GiB
    osd crush get
    osd crush set map.txt
    osd blocklist add session:7 --for 1m
    osd blocklist ls
    osd blocklist rm session:7
    auth create gone --kind monitoring
    auth rotate gone --out gone-2
    auth ls
    auth revoke gone
    auth rm gone
    auth create tenant --kind hypervisor --pool vms/a
    auth set tenant --pool vms
    group create ops
    group set ops --role viewer
    user create anna --group ops
    user ls
    user passwd anna
    user rotate-session-key
    group ls
    user set anna --role operator --no-groups
    group rm ops
    user rm anna
    user provider set https://id.example.org --client-id cairn
    user provider show
    user provider rm
    token create backup --role viewer@/pools/vms --expires 30d
    token ls
    token rm backup
    pg ls --pool vms
    pg show 1.0
    pg scrub 1.0
    osd scrub osd.0
    pg ls-unfound 1.0
    pg mark-unfound-lost 1.0 --yes
    pg give-up --all --yes
    image accept-holes --all
    pool create second --pg-num 1
    pool ls
    pool show second
    pool set second min_size 1
    pool set second --class ssd
    object put second thing disk.raw
    object ls second
    object stat second thing
    object get second thing thing.raw
    object rm second thing
    pool rm second --confirm second
    image create vms/disk --size 8MiB
    iscsi enable a=127.254.0.1
    iscsi create t --lun vms/disk --allow iqn.a
    iscsi set t --allow iqn.b
    iscsi connect t
    iscsi secret iqn.a
    iscsi move t a
    iscsi ls
    iscsi disable
    iscsi rm t
    image ls vms
    image ls
    image info vms/disk
    image resize vms/disk --size 16MiB
    image snap create vms/disk@monday
    image snap protect vms/disk@monday
    image snap unprotect vms/disk@monday
    image snap rename vms/disk@monday friday
    image snap ls vms/disk
    image snap rollback vms/disk@friday
    image clone vms/disk@friday vms/clone
    image info vms/clone
    image children vms/disk
    image flatten vms/clone
    image snap create vms/disk@sunday vms/clone@sunday
    image snap rm vms/clone@sunday
    image du vms/disk
    image limit vms/disk --iops 100000
    pool limit vms --iops 100000
    pool limit vms --clear
    image top --by pool
    image import disk.raw vms/data
    image snap create vms/data@one
    image diff vms/data
    image export-diff vms/data@one one.diff
    image snap create vms/data@two
    image export-diff vms/data@two two.diff --from-snap one
    image import-diff one.diff vms/clone --force
    image merge-diff one.diff two.diff both.diff
    image snap rm vms/disk@friday
    schedule add vms/disk --every 24h
    schedule set vms/disk --every 12h
    schedule ls
    schedule run vms/disk
    schedule rm vms/disk
    image cp vms/disk vms/second
    image rename vms/second vms/third
    image demote vms/third
    image promote --force vms/third
    nbd serve vms/disk --socket disk.sock
    vhost serve vms/disk --socket disk.sock
    image import disk.raw vms/copy
    image export vms/copy copy.raw
    image rm vms/copy
    pool set vms trash 1h
    image rm vms/data
    image trash ls vms
    image trash restore vms/data
    image trash mv vms/data
    image trash rm vms/data
    image trash purge vms
    osd create --size 1GiB
    osd out osd.3
    osd in osd.3
    dev pause osd.3
    dev resume osd.3
    dev stop osd.3
    osd adopt --device .cairn/osd.3/store
    dev stop osd.3
    dev start osd.3
    dev kill osd.3
    osd down osd.3
    osd lost osd.3 --yes
    osd destroy osd.3 --yes
    osd create --id osd.3 --size 1GiB
    down
    node run
    up --detach --nodes
    vm create web --disk 1MiB --no-start
    firewall add --tag web allow in --protocol tcp --port 80
    firewall ls
    firewall rm --tag web allow in --protocol tcp --port 80
    firewall host
    vm history web
    node history n1
    vm snap create web one
    vm snap ls web
    vm snap rollback web one
    vm snap rm web one
    vm clone web db
    vm template db
    vm demote web
    vm mirror ls
    vm promote web --force --no-start
    backup target add nas --path .
    backup target ls
    backup create web
    backup ls
    backup verify
    backup restore web --replace
    backup rm web TOKEN
    backup job add --every 1d --tag none
    backup job set --every 2d --tag none
    backup job ls
    backup job rm --tag none
    backup target rm nas
    vm schedule add web --every 1d
    vm schedule set web --every 2d
    vm schedule ls
    vm schedule run web
    vm schedule rm web
    node init --name one --address 127.0.0.1 --dir one --detach
    auth replace-authority --dir one
    auth signers --conf one/cairn.toml
    auth recover --dir one
    node invite --dir one
    node join TOKEN --name two --address 127.0.0.2 --dir two --detach
    node ls --conf one/cairn.toml
    node show two --conf one/cairn.toml
    node disks --conf one/cairn.toml
    node interfaces --conf one/cairn.toml
    node log two mgr.two --conf one/cairn.toml
    node shell --dir two
    node migration-network 127.0.0.2/32 --conf one/cairn.toml
    osd create --node two --size 1GiB --conf one/cairn.toml
    task ls --conf one/cairn.toml
    task show 1 --conf one/cairn.toml
    node safe-to-stop two --conf one/cairn.toml
    osd safe-to-stop osd.0 --conf one/cairn.toml
    node maintenance on two --conf one/cairn.toml
    node maintenance off two --conf one/cairn.toml
    encryption status --conf one/cairn.toml
    encryption convert --conf one/cairn.toml
    encryption protect --manual-unlock --conf one/cairn.toml
    encryption unprotect --yes --conf one/cairn.toml
    crash ls --conf one/cairn.toml
    crash archive --all --conf one/cairn.toml
    node rejoin --address 127.0.0.2 --dir two --detach
    down --dir two
    down --dir one
";

/// Commands that need three machines, disks, VMs, a long task, lost monitors, another cluster or a mail server.
const NEED_MORE: &[&str] = &[
    "peer invite",
    "peer add",
    "peer ls",
    "peer rm",
    "image pull",
    "notify add mail",
    "notify add webhook",
    "notify ls",
    "notify test",
    "notify rm",
    "metrics alerts",
    "metrics grafana",
    "backup serve",
    "cluster shutdown",
    "cluster stretch",
    "encryption unlock",
    "ha lease",
    "ha whatif",
    "mon rebuild",
    "node blink",
    "image download",
    "node bond create",
    "node vlan create",
    "node interface set",
    "node interface rm",
    "node reboot",
    "node poweroff",
    "node bridge convert",
    "node bridge create",
    "node bridge rm",
    "node check",
    "node restart",
    "node rm",
    "osd replace",
    "rule add apart",
    "rule add nodes",
    "rule add together",
    "rule ls",
    "rule rm",
    "task stop",
    "user log",
    "vm bulk backup",
    "vm bulk migrate",
    "vm bulk shutdown",
    "vm bulk start",
    "vm cd eject",
    "vm cd insert",
    "vm console",
    "vm create",
    "vm disk add",
    "vm disk detach",
    "vm disk move",
    "vm disk resize",
    "vm disk set",
    "vm import",
    "vm kernel import",
    "vm ls",
    "vm migrate",
    "vm net add",
    "vm net rm",
    "vm net set",
    "vm pause",
    "vm rename",
    "vm reset",
    "vm resume",
    "vm rm",
    "vm set",
    "vm show",
    "vm shutdown",
    "vm start",
    "vm stop",
    "vm top",
    "vm user-data",
    "vm why",
];

/// A row of a table: its commands, and the JSON keys if the table lists them.
struct Row {
    commands: Vec<String>,
    keys: Vec<String>,
}

/// The names of the commands in a usage. `osd out|in OSD…` has two.
fn names(usage: &str) -> Vec<String> {
    let is_name = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_lowercase())
            && word.chars().all(|c| c.is_ascii_lowercase() || "-|".contains(c))
    };
    let mut names = vec![String::new()];
    for word in usage.split(' ').take_while(is_name) {
        let longer = |name: &String| {
            word.split('|').map(|word| format!("{name} {word}").trim().to_owned()).collect::<Vec<_>>()
        };
        names = names.iter().flat_map(longer).collect();
    }
    names
}

/// The text in backquotes. If `outside` is true, text in parentheses is skipped.
fn quoted(cell: &str, outside: bool) -> Vec<&str> {
    let (mut depth, mut found) = (0, Vec::new());
    for (n, part) in cell.split('`').enumerate() {
        if n % 2 == 0 {
            depth += part.matches('(').count() as i32 - part.matches(')').count() as i32;
        } else if depth == 0 || !outside {
            found.push(part);
        }
    }
    found
}

fn rows(document: &str) -> Vec<Row> {
    let mut has_json = false;
    let mut rows = Vec::new();
    // That option would take the empty disks of the machine that runs the tests.
    for line in document.lines().filter(|line| !line.contains("--all-empty-disks")) {
        let line = line.replace("\\|", "\u{1}");
        let [_, first, second, _] = line.split('|').collect::<Vec<_>>()[..] else { continue };
        if first.trim() == "command" {
            has_json = second.trim() == "JSON";
        }
        let first = first.replace('\u{1}', "|");
        let usages = quoted(&first, true).into_iter().filter(|usage| usage.contains(' '));
        let commands: Vec<String> = usages.flat_map(names).filter(|name| !name.is_empty()).collect();
        let is_key = |key: &&str| !key.is_empty() && key.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        let keys = quoted(second, true).into_iter().filter(is_key).map(str::to_owned);
        if !commands.is_empty() {
            rows.push(Row { commands, keys: if has_json { keys.collect() } else { Vec::new() } });
        }
    }
    rows
}

fn collect_keys(value: &Value, keys: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            keys.extend(fields.keys().cloned());
            fields.values().for_each(|value| collect_keys(value, keys));
        }
        Value::Array(values) => values.iter().for_each(|value| collect_keys(value, keys)),
        _ => {}
    }
}

/// The first JSON document of a command that runs until it is stopped.
fn first_document(mut command: Command) -> Value {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let printed = serde_json::Deserializer::from_reader(child.stdout.take().unwrap());
    let document = printed.into_iter().next().unwrap().unwrap();
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert!(child.wait().unwrap().success());
    document
}

#[test]
fn every_command_of_the_reference_runs_and_prints_what_it_says() {
    let document = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/output.md");
    let rows = rows(&std::fs::read_to_string(document).unwrap());
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osd-size", "1GiB"]);
    std::fs::write(cluster.path("disk.raw"), vec![7; 1 << 20]).unwrap();

    let mut printed: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut token = String::new();
    for line in COMMANDS.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let line = &line.replace("TOKEN", &token);
        let words: Vec<&str> = line.split(' ').collect();
        let json = if words.get(1) == Some(&"serve") || line == "node run" {
            first_document(cluster.command(&[&words[..], &["--format", "json"]].concat()))
        } else if line.starts_with("osd destroy") {
            // The monitors notice only after a while that the process has ended.
            soon("the OSD counts as down", || cluster.run(&words).status.success());
            cluster.json(&["osd", "ls"])
        } else if line.starts_with("node ls") {
            soon("both machines have reported", || {
                [0, 1].iter().all(|node| cluster.json(&words)[node]["silent_ms"].is_number())
            });
            cluster.json(&words)
        } else if line.starts_with("crash ls") {
            let file = cairn_conf::Layout::new(cluster.path("one")).pid_file(&"mgr.one".parse().unwrap());
            cairn_conf::running(&file).unwrap().unwrap().signal(rustix::process::Signal::ABORT).unwrap();
            soon("the crash is reported", || cluster.json(&words)[0]["daemon"] == "mgr.one");
            cluster.json(&words)
        } else if line.starts_with("image top") {
            let mut top = Value::Null;
            soon("a load is counted", || {
                cluster.ok(&["bench", "image", "vms/disk", "--workload", "write", "--ops", "1", "--force"]);
                top = cluster.json(&words);
                top[0].is_object()
            });
            top
        } else if line.contains("safe-to-stop") {
            // The exit code is the answer, too.
            serde_json::from_slice(&cluster.run(&[&words[..], &["--format", "json"]].concat()).stdout)
                .unwrap()
        } else {
            if line.starts_with("osd create --id") {
                std::fs::remove_dir_all(cluster.path(".cairn/osd.3")).unwrap();
            }
            cluster.json(&words)
        };
        if line == "osd crush get" {
            std::fs::write(cluster.path("map.txt"), json["map"].as_str().unwrap()).unwrap();
        }
        if let Some(printed) = json["join"].as_str().or(json["backup"].as_str()) {
            printed.clone_into(&mut token);
        }
        let is_name = |word: &&&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let name: Vec<&str> = words.iter().take_while(is_name).copied().collect();
        // Arguments may look like command names, so the longest name in the document is used.
        let known = |name: &String| rows.iter().any(|row| row.commands.contains(name));
        let name = (1..=name.len()).rev().map(|len| name[..len].join(" ")).find(known);
        let name = name.unwrap_or_else(|| panic!("'{line}' is not in the document"));
        collect_keys(&json, printed.entry(name).or_default());
    }

    let needs_more = |row: &Row| row.commands.iter().all(|name| NEED_MORE.contains(&name.as_str()));
    for Row { commands, keys } in rows.into_iter().filter(|row| !needs_more(row)) {
        let mut found = BTreeSet::new();
        for command in &commands {
            let keys = printed.get(command).unwrap_or_else(|| panic!("no test runs `cairn {command}`"));
            found.extend(keys.iter().cloned());
        }
        for key in keys {
            assert!(found.contains(&key), "{commands:?} print no `{key}`, but {found:?}");
        }
    }
}
