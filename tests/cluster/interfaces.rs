//! Today's program offers all that the last release offered: commands, flags, JSON fields, configuration keys, HTTP
//! routes, health codes and metrics. `tests/interface/README.md` explains the lists.
//!
//! Needs: namespace, curl

use crate::harness::released::{FAR, MACHINES, Released, document, isolated, path};
use crate::harness::{SOON, soon, tools};
use crate::releases::WEB;
use crate::users::ask;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The release whose clusters give all commands something to show.
const CLUSTERS: &str = "7ccfd938";
/// The lists that the program shows by itself.
const OF_PROGRAM: [&str; 3] = ["commands", "flags", "health"];
/// The lists that need running clusters.
const OF_CLUSTERS: [&str; 4] = ["configuration", "json", "metrics", "routes"];
/// Commands that the help does not list. Node agents and service managers of older releases call them.
const HIDDEN: [&str; 3] = ["daemon", "generate", "vm run"];
/// JSON objects whose keys are data.
const MAPS: [&str; 6] = ["checks", "nodes", "omap", "pools", "states", "xattrs"];

/// Commands without a cluster. The store is as the kill has left it.
const OFFLINE: &str = "
    store info n1/osd.0/store
    store fsck n1/osd.0/store
    store dump n1/osd.0/store
    store dump n1/osd.0/store --object rbd_directory
    store dump n1/osd.0/store --object odd
    store create spare --size 256MiB
    store bench spare --workload randwrite --depth 1 --objects 1 --runtime 10ms
    crush test --input map.txt --x 1 --num-rep 1 --show-mappings
    crush map-object thing --crush map.txt --pg-num 8 --pool-id 1 --size 1
    crush whatif --crush map.txt --pg-num 8 --size 1 --bytes 1000 --lose osd.1
";

const CRUSH_MAP: &str = "
    device 0 osd.0
    device 1 osd.1
    type 0 osd
    type 1 root
    root default {\n id -1\n alg straw2\n hash 0\n item osd.0 weight 1\n item osd.1 weight 1\n }
    rule any {\n id 0\n type replicated\n step take default\n step choose firstn 0 type osd\n step emit\n }
";

/// Commands whose answers become complete when all daemons have reported.
const REPORTS: &str = "
    status
    health
    node ls
    node show n2
    node disks
    osd df
    pg ls
    pg show 1.0
    pool ls
    pool show old
    schedule ls
    notify ls
    df
    balancer status
    versions
    auth signers
    node interfaces
    node history n1
    vm schedule ls
    backup target ls
";

/// The other commands, in an order in which each can succeed. JOIN is the string of the last invitation,
/// and BACKUP the id of the last backup.
const COMMANDS: &str = "
    config set mon_osd_down_out_interval_ms 20min
    config ls
    config rm mon_osd_down_out_interval_ms
    config ratios 85% 90% 95%
    ceph status
    ceph disable
    ceph enable
    balancer on --conf far/cairn.toml
    balancer off
    node bridge create n2 br-extra
    node bridge rm n2 br-extra
    auth recover --trust-clock --dir n1
    vm show old-windows
    vm show old-container
    vm show old-shop
    vm history old-web
    vm create extra --no-start --disk 1MiB --memory 128MiB
    vm disk add extra --size 1MiB
    vm disk resize extra disk1 --size 2MiB
    vm disk set extra disk1 --iops 500
    vm disk move extra disk1 --pool new
    vm disk detach extra disk1
    vm cd insert extra old/old-windows.iso
    vm cd eject extra
    vm net add extra --net user
    vm net set extra net1 --net bridge=br0
    vm net rm extra net1
    vm snap create extra one
    vm snap ls extra
    vm snap rollback extra one
    vm snap rm extra one
    vm clone extra twin
    vm rename twin pattern
    vm template pattern
    vm schedule add old-db --every 24h
    vm schedule run old-db
    vm schedule rm old-db
    vm mirror ls --conf far/cairn.toml
    vm demote old-linked
    vm promote old-linked --force --no-start
    backup target add nas --path nas
    backup create extra
    backup ls
    backup verify extra
    backup restore extra --as restored
    backup rm extra BACKUP
    backup target add other --path probe
    backup target rm other
    cluster shutdown
    cluster shutdown --cancel
    vm shutdown extra
    osd crush get
    osd crush set live.txt --dry-run
    osd crush class nvme 0 --dry-run
    osd crush rack r4 n3 --dry-run
    osd crush weight 0 0.001 --dry-run
    pool set old --class nvme --dry-run
    vhost serve new/flat --socket vhost.sock
    watch
    ui --port 7181
    mon ls
    osd ls
    osd tree
    osd set norebalance
    osd unset norebalance
    osd blocklist add session:7 --for 1m
    osd blocklist ls
    osd blocklist rm session:7
    osd safe-to-stop osd.0
    node safe-to-stop n2
    node invite --dir n1
    task ls
    task show 1
    auth create gone --kind monitoring --dir n1
    auth rotate gone --out gone-2 --dir n1
    auth ls
    auth revoke gone
    auth rm gone
    group set ops --role viewer
    group ls
    user create anna --group ops
    user ls
    user passwd anna
    user set anna --role operator --no-groups
    user rm anna
    user log
    group rm ops
    user provider show
    user provider set https://127.0.0.1:9 --client-id cairn
    user provider rm
    token create backup --role viewer --expires 30d
    token ls
    token rm backup
    notify add webhook hook http://127.0.0.1:9/
    notify add mail mail --to ops@example.org --server 127.0.0.1
    notify rm hook
    peer invite --pool vms --dir far
    peer add other JOIN
    peer ls
    peer rm other
    vm create spare --no-start --disk 1MiB --memory 128MiB
    vm ls
    vm show old-web
    vm set spare --priority 1
    vm stop spare
    vm rm spare --disks
    rule ls
    rule rm 1
    rule add apart old-web old-db
    rule rm 2
    rule add together old-web old-cache
    rule add nodes new-cache --on n1 --on n2 --on n3
    ha lease 5s
    pg scrub 2.0
    pg ls-unfound 2.0
    pg mark-unfound-lost 2.0 --yes
    pool create second --pg-num 1
    pool set second min_size 1
    object put second thing map.txt
    object ls second
    object stat second thing
    object get second thing thing.raw
    object rm second thing
    bench write second --objects 1 --object-size 4KiB --ops 1 --keep --duration 10m
    bench read second --objects 1 --object-size 4KiB --ops 1 --duration 10m
    pool rm second --confirm second
    image create new/spare --size 1MiB
    image resize new/spare --size 2MiB
    bench image new/spare --workload write --ops 1 --duration 10m
    nbd serve new/spare --socket spare.sock
    image ls vms
    image info vms/old-clone
    image children old/disk
    image du old/disk
    image diff old/disk
    image snap create new/spare@one
    image snap protect new/spare@one
    image snap unprotect new/spare@one
    image snap rename new/spare@one two
    image snap ls new/spare
    image snap rollback new/spare@two
    image clone new/spare@two new/clone
    image flatten new/clone
    image snap create new/spare@three new/clone@three
    image snap rm new/clone@three
    image export-diff new/spare@two one.diff
    image export-diff new/spare@three two.diff --from-snap two
    image merge-diff one.diff two.diff both.diff
    image create new/empty --size 1MiB
    image import-diff both.diff new/empty
    image cp new/spare new/copy
    image rename new/copy new/renamed
    image demote new/renamed
    image promote --force new/renamed
    image export new/renamed copy.raw
    image import copy.raw new/imported
    image rm new/imported
    image trash ls new
    image trash restore new/imported
    image trash mv new/imported
    image trash rm new/imported
    image trash purge new
    schedule add new/spare --every 24h
    schedule run new/spare
    schedule rm new/spare
    node maintenance on n3
    node maintenance off n3
    auth replace-authority --dir n1
    down --dir far
    up --detach --dir far
    osd scrub osd.0 --conf far/cairn.toml
    mon add b --dir far --conf far/cairn.toml
    mon rm b --dir far --conf far/cairn.toml
    osd create --size 256MiB --dir far
    osd reweight osd.1 0.9 --conf far/cairn.toml
    osd in osd.1 --conf far/cairn.toml
    osd out osd.1 --conf far/cairn.toml
    dev pause osd.1 --dir far
    dev resume osd.1 --dir far
    dev kill osd.1 --dir far
    dev start osd.1 --dir far
    dev stop osd.1 --dir far
    osd down osd.1 --conf far/cairn.toml
    osd lost osd.1 --yes --conf far/cairn.toml
    osd destroy osd.1 --yes --conf far/cairn.toml
    node init --name one --address 127.0.0.4 --dir one --detach
    node invite --dir one
    node join JOIN --name two --address 127.0.0.5 --dir two --detach
    node rejoin --address 127.0.0.5 --dir two --detach
    down --dir two
    node run --dir two
    down --dir one
    upgrade
    upgrade finish
    upgrade require-clients --yes
";

/// Commands that run until they are stopped.
const ENDLESS: [&str; 5] = ["watch", "ui", "nbd serve", "vhost serve", "node run"];

/// The lines of each list.
#[derive(Default)]
struct Offers(BTreeMap<&'static str, BTreeSet<String>>);

#[test]
fn no_command_flag_or_health_code_of_a_release_is_gone() {
    Offers::of_program(Path::new(env!("CARGO_BIN_EXE_cairn"))).assert_has(&OF_PROGRAM);
}

#[test]
fn nothing_that_a_release_offered_is_gone() {
    isolated("interfaces::nothing_that_a_release_offered_is_gone", CLUSTERS, 60, compare);
}

fn compare(mut clusters: Released) {
    let mut offers = Offers::default();
    // They give the fields of each output their name.
    lines(&recorded("commands")).for_each(|command| offers.add("commands", command));
    offers.add_clusters(&mut clusters);
    let until = Instant::now() + SOON;
    let may_come = |line: &String| line.contains("/json.txt") || line.contains("/metrics.txt");
    while offers.missing(&OF_CLUSTERS).iter().any(may_come) && Instant::now() < until {
        std::thread::sleep(Duration::from_secs(1));
        offers.reports(&clusters);
    }
    offers.assert_has(&OF_CLUSTERS);
}

#[test]
#[ignore = "writes the lists of the release whose program is CAIRN_PROGRAM"]
fn record() {
    isolated("interfaces::record", CLUSTERS, 60, |mut clusters| {
        let program = std::env::var("CAIRN_PROGRAM").expect("CAIRN_PROGRAM names the release's program");
        clusters.program = std::fs::canonicalize(program).unwrap();
        let mut offers = Offers::of_program(&clusters.program);
        offers.add_clusters(&mut clusters);
        // Machines report every 10 s.
        std::thread::sleep(Duration::from_secs(15));
        offers.reports(&clusters);
        for list in OF_PROGRAM.into_iter().chain(OF_CLUSTERS) {
            let text: String = offers.0[list].iter().flat_map(|line| [line, "\n"]).collect();
            std::fs::write(file_of(list), text).unwrap();
        }
    });
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

/// What stands between backquotes.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn manual(name: &str) -> String {
    std::fs::read_to_string(path("../../docs").join(name)).unwrap()
}

fn file_of(list: &str) -> PathBuf {
    path("../interface").join(format!("{list}.txt"))
}

fn recorded(list: &str) -> String {
    let text = std::fs::read_to_string(file_of(list)).unwrap();
    assert!(!text.is_empty() && text.lines().is_sorted(), "{list}.txt");
    text
}

impl Offers {
    fn of_program(program: &Path) -> Self {
        let mut offers = Offers::default();
        for command in [""].into_iter().chain(HIDDEN) {
            offers.help(program, command);
        }
        offers.health_codes(program);
        offers
    }

    fn add_clusters(&mut self, clusters: &mut Released) {
        self.configuration_files(clusters);
        std::fs::write(clusters.path("map.txt"), CRUSH_MAP).unwrap();
        self.run(clusters, OFFLINE);
        clusters.start(&[&MACHINES[..], &[FAR]].concat());
        self.settings(clusters);
        self.routes(clusters);
        std::fs::write(clusters.path("live.txt"), clusters.ok("osd crush get")).unwrap();
        self.run(clusters, COMMANDS);
        self.reports(clusters);
    }

    fn add(&mut self, list: &'static str, line: impl Into<String>) {
        self.0.entry(list).or_default().insert(line.into());
    }

    fn assert_has(&self, lists: &[&str]) {
        let missing = self.missing(lists);
        assert!(
            missing.is_empty(),
            "this program no longer offers:\n{}\nIf users gain by that, delete these lines, and give the upgrade step in \
             CHANGELOG.md",
            missing.join("\n")
        );
    }

    /// The recorded lines that are not offered, each with its file.
    fn missing(&self, lists: &[&str]) -> Vec<String> {
        let mut missing = Vec::new();
        for list in lists {
            let recorded = recorded(list);
            let gone = recorded.lines().filter(|line| !self.has(list, line));
            missing.extend(gone.map(|line| format!("tests/interface/{list}.txt: {line}")));
        }
        missing
    }

    fn has(&self, list: &str, line: &str) -> bool {
        self.0.get(list).is_some_and(|offered| offered.contains(line))
    }

    /// Adds a command with its flags and their possible values, and its subcommands.
    fn help(&mut self, program: &Path, command: &str) {
        let mut asked = Command::new(program);
        let output =
            tools::output(asked.args(command.split_whitespace()).arg("-h").env("COLUMNS", "10000")).unwrap();
        if !output.status.success() {
            return;
        }
        let name = format!("cairn {command}").trim().to_owned();
        self.add("commands", &name);
        let (help, mut section, mut subject) = (String::from_utf8(output.stdout).unwrap(), "", String::new());
        for line in help.lines() {
            if !line.starts_with(' ') {
                section = line;
                continue;
            }
            let first = line.split_whitespace().next().unwrap_or_default();
            if section == "Commands:" && first != "help" {
                self.help(program, format!("{command} {first}").trim());
            } else if section == "Arguments:" {
                subject = name.clone();
            } else if first.starts_with('-') {
                for flag in line.split_whitespace().take_while(|word| word.starts_with('-')) {
                    subject = format!("{name} {}", flag.trim_end_matches([',', '.']));
                    self.add_flag(&subject);
                }
            }
            if let Some((_, values)) = line.split_once("[possible values: ") {
                for value in values.split(']').next().unwrap().split(", ") {
                    self.add_flag(&format!("{subject} {value}"));
                }
            }
        }
    }

    /// Leaves out the flags that a command has from `cairn` itself.
    fn add_flag(&mut self, line: &str) {
        let is_global = |word| ["--conf", "--format", "--help", "-h"].contains(&word);
        if !line.split(' ').skip(2).any(is_global) {
            self.add("flags", line);
        }
    }

    /// No command lists the codes. The manual has all of them (`tests/house.rs`), and the program has their texts.
    fn health_codes(&mut self, program: &Path) {
        let manual = manual("guide/operating.md");
        let codes: Vec<&str> = manual.lines().filter_map(|line| line.strip_prefix("### ")).collect();
        let found = tools::succeed("grep", &["-aoF", &codes.join("\n"), program.to_str().unwrap()]);
        found.lines().for_each(|code| self.add("health", code));
    }

    /// The error about an unknown key lists the known ones.
    fn configuration_files(&mut self, clusters: &Released) {
        std::fs::create_dir(clusters.path("probe")).unwrap();
        for (file, tables, command) in [
            ("cairn.toml", &["", "identity"][..], "status --conf probe/cairn.toml"),
            ("daemon.toml", &["", "identity", "mon", "mgr", "osd"], "daemon osd --dir probe"),
            ("node.toml", &[""], "node rejoin --dir probe"),
        ] {
            for table in tables {
                let prefix = if table.is_empty() { String::new() } else { format!("{table}.") };
                let text = format!("version = 1\n{prefix}unknown = 1\n");
                std::fs::write(clusters.path("probe").join(file), text).unwrap();
                let said = String::from_utf8(clusters.run(command).stderr).unwrap();
                let (_, known) =
                    said.split_once("`unknown`, expected").unwrap_or_else(|| panic!("{file}: {said}"));
                quoted(known).for_each(|key| self.add("configuration", format!("{file} {prefix}{key}")));
            }
        }
    }

    /// Adds the settings of pools and the flags of the OSD map.
    fn settings(&mut self, clusters: &Released) {
        let said = |line: &str| String::from_utf8(clusters.run(line).stderr).unwrap();
        let is_known = |key: &str| !said(&format!("pool set missing {key} 1")).contains("unknown setting");
        assert!(!is_known("nothing"));
        let manual = manual("reference/options.md");
        let section = manual.split("\n## ").find(|section| section.starts_with("Pools")).unwrap();
        let keys =
            section.lines().filter(|line| line.starts_with("| `")).filter_map(|row| quoted(row).next());
        for key in keys.chain(["crush_rule"]).filter(|key| is_known(key)) {
            self.add("configuration", format!("pool set {key}"));
        }
        let refusal = said("osd set nothing");
        let flags = refusal.lines().next().unwrap().split_once("there are ").unwrap().1;
        flags.split(", ").for_each(|flag| self.add("configuration", format!("osd set {flag}")));
    }

    /// Adds the routes of the OpenAPI description, with their parameters and the fields of their bodies.
    fn routes(&mut self, clusters: &Released) {
        let secrets = document(clusters.release, "secrets.json");
        let bearer = format!("Authorization: Bearer {}", secrets["tokens"][0]["token"].as_str().unwrap());
        let describe = || ask(WEB, "/api/openapi.json", &["--header", &bearer], None);
        soon("the mgr describes its API", || describe().0 == 200);
        self.add("routes", "GET /api/openapi.json");
        let api = describe().1;
        let entries = |value: &Value| value.as_object().cloned().unwrap_or_default();
        for (path, methods) in entries(&api["paths"]) {
            let parts: Vec<_> =
                path.split('/').map(|part| if part.starts_with('{') { "*" } else { part }).collect();
            for (method, operation) in entries(&methods) {
                let route = format!("{} {}", method.to_uppercase(), parts.join("/"));
                self.add("routes", &route);
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                for parameter in parameters.filter(|parameter| parameter["in"] == "query") {
                    self.add("routes", format!("{route} ?{}", parameter["name"].as_str().unwrap()));
                }
                let answers = entries(&operation["responses"]).into_iter();
                for (status, body) in
                    answers.chain([("request".to_owned(), operation["requestBody"].clone())])
                {
                    // All routes fail in the same way.
                    let start = if status == "default" {
                        "error: ".to_owned()
                    } else {
                        format!("{route} {status}: ")
                    };
                    for content in entries(&body["content"]).values() {
                        self.schema(&api, &content["schema"], &start);
                    }
                }
            }
        }
    }

    fn schema(&mut self, api: &Value, schema: &Value, at: &str) {
        if let Some(target) = schema["$ref"].as_str() {
            return self.schema(api, api.pointer(&target[1..]).unwrap(), at);
        }
        for part in ["oneOf", "anyOf", "allOf"].iter().filter_map(|key| schema[key].as_array()).flatten() {
            self.schema(api, part, at);
        }
        for (key, step) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[key].is_object() {
                self.schema(api, &schema[key], &format!("{at}{step}"));
            }
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            self.add("routes", format!("{at}.{name}"));
            self.schema(api, field, &format!("{at}.{name}"));
        }
        for value in schema["enum"].as_array().into_iter().flatten() {
            self.add("routes", format!("{at} = {value}"));
        }
    }

    fn reports(&mut self, clusters: &Released) {
        self.run(clusters, REPORTS);
        let status = clusters.json("status");
        let Some(active) = status["mgr"]["active"].as_str() else { return };
        let conf =
            std::fs::read_to_string(clusters.path(&format!("{active}/mgr.{active}/daemon.toml"))).unwrap();
        let listen = conf.lines().find_map(|line| line.strip_prefix("metrics_listen = ")).unwrap();
        let url = format!("http://{}/metrics", listen.trim_matches('"'));
        let page = tools::run("curl", &["--silent", "--fail", "--noproxy", "*", &url]).stdout;
        for line in String::from_utf8(page).unwrap().lines() {
            self.add("routes", "GET /metrics");
            if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
                self.add("metrics", name_and_type);
            } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
                for label in labels.split('"').step_by(2).filter_map(|part| part.strip_suffix('=')) {
                    self.add("metrics", format!("{name}{{{}}}", label.trim_start_matches(',')));
                }
            }
        }
    }

    /// Runs commands, and adds the fields of their JSON.
    fn run(&mut self, clusters: &Released, commands: &str) {
        let (mut join, mut backup) = (String::new(), String::new());
        for line in lines(commands) {
            let words: Vec<&str> = line.split(' ').collect();
            let mut names = (1..=words.len()).rev().map(|len| words[..len].join(" "));
            let name = names.find(|name| self.has("commands", &format!("cairn {name}")));
            let name = name.unwrap_or_else(|| panic!("this program no longer offers `cairn {line}`"));
            if name == "osd lost" {
                // The monitors notice only after a while that the process has ended.
                soon("the OSD counts as down", || {
                    clusters.json("osd ls --conf far/cairn.toml")["osds"][1]["up"] == false
                });
            }
            let printed = if ENDLESS.contains(&name.as_str()) {
                first_document(clusters, line)
            } else {
                let line = line.replace("BACKUP", &backup).replace("JOIN", &join);
                clusters.try_json(&line).unwrap_or_else(|said| panic!("{said}"))
            };
            for (key, last) in [("join", &mut join), ("backup", &mut backup)] {
                if let Some(string) = printed[key].as_str() {
                    string.clone_into(last);
                }
            }
            self.fields(&printed, &format!("cairn {name}: "));
        }
    }

    fn fields(&mut self, value: &Value, at: &str) {
        for item in value.as_array().into_iter().flatten() {
            self.fields(item, &format!("{at}[]"));
        }
        let is_map = MAPS.iter().any(|map| at.ends_with(&format!(".{map}")));
        for (key, field) in value.as_object().into_iter().flatten() {
            let at = format!("{at}.{}", if is_map { "*" } else { key });
            self.fields(field, &at);
            self.add("json", at);
        }
    }
}

/// The first JSON document of a command that runs until it is stopped.
fn first_document(clusters: &Released, line: &str) -> Value {
    let mut child =
        clusters.command(&format!("{line} --format json")).stdout(Stdio::piped()).spawn().unwrap();
    let printed = serde_json::Deserializer::from_reader(child.stdout.as_mut().unwrap());
    let document =
        printed.into_iter().next().unwrap_or_else(|| panic!("`cairn {line}` prints nothing")).unwrap();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    tools::ended(child);
    document
}
