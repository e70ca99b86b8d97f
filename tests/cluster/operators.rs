//! Random operator actions by command and by API, some of them killed midway. Few names are used over and over.
//! Whatever was not explicitly removed must read right, and every VM must start.
//!
//! Needs: root, e2fsprogs, curl, nftables, guests

use crate::harness::hosts::{Host, Hosts};
use crate::harness::{soon, tools};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::{Duration, Instant};

const POOLS: [&str; 3] = ["p", "q", "r"];
const IMAGES: [&str; 4] = ["a", "b", "web", "web.iso"];
const VMS: [&str; 2] = ["web", "db"];
const LEN: usize = 1 << 20;

/// A cluster, with a token for the API of its first machine.
struct Operator {
    hosts: Hosts,
    bearer: String,
}

/// An action: its words, its positional arguments, and its options.
#[derive(Debug)]
struct Request(&'static str, Vec<(&'static str, String)>, Value);

fn request(command: &'static str, name: &str, options: Value) -> Request {
    Request(command, vec![("name", name.to_owned())], options)
}

impl Request {
    fn and(mut self, field: &'static str, value: &str) -> Request {
        self.1.push((field, value.to_owned()));
        self
    }

    fn words(&self) -> Vec<String> {
        let options = self.2.as_object().unwrap().iter().map(|(name, value)| match value.as_str() {
            Some(value) => format!("--{}={value}", name.replace('_', "-")),
            None => format!("--{}", name.replace('_', "-")),
        });
        self.0
            .split(' ')
            .map(str::to_owned)
            .chain(self.1.iter().map(|(_, value)| value.clone()))
            .chain(options)
            .collect()
    }
}

impl Operator {
    fn new() -> Operator {
        let hosts = Hosts::new(1);
        let host = &hosts.all()[0];
        host.init();
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
        Operator::of(hosts)
    }

    fn of(hosts: Hosts) -> Operator {
        let token = hosts.all()[0].json(&["token", "create", "robot", "--role", "admin"]);
        let operator =
            Operator { bearer: format!("Authorization: Bearer {}", token["token"].as_str().unwrap()), hosts };
        soon("the API answers", || operator.by_api(&request("group set", "ops", json!({}))).is_ok());
        operator
    }

    fn host(&self) -> &Host {
        &self.hosts.all()[0]
    }

    fn list(&self, words: &[&str]) -> Vec<Value> {
        self.host().json(words).as_array().unwrap().clone()
    }

    fn by_command(&self, request: &Request) -> Result<Value, String> {
        let output = tools::output(self.host().command(&["--format", "json"]).args(request.words())).unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => Ok(serde_json::from_slice(&output.stdout).unwrap()),
            Some(1) => Err(serde_json::from_str::<Value>(&said).unwrap()["error"]["message"]
                .as_str()
                .unwrap()
                .to_owned()),
            _ => panic!("{request:?}: {said}"),
        }
    }

    fn by_api(&self, Request(command, positional, options): &Request) -> Result<Value, String> {
        let mut fields = options.clone();
        positional.iter().for_each(|(name, value)| fields[name] = json!(value));
        let url =
            format!("https://{}:7180/api/v1/actions/{}", self.host().address, command.replace(' ', "/"));
        let mut curl = self.host().program("curl");
        curl.args(["-sk", "--noproxy", "*", "-H", &self.bearer, "--json", &fields.to_string(), &url]);
        let answer: Value =
            serde_json::from_slice(&tools::output(&mut curl).unwrap().stdout).map_err(|_| "no answer")?;
        assert_ne!(answer["status"], 500, "{answer}");
        answer["detail"].as_str().map_or_else(|| Ok(answer.clone()), |why| Err(why.to_owned()))
    }

    fn kill_after(&self, request: &Request, time: Duration) {
        let mut command = self.host().command(&[]);
        let mut child =
            command.args(request.words()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        std::thread::sleep(time);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

/// What is known of an image. `None` stands for the outcome of a killed command.
#[derive(Clone, Default, Debug)]
struct Known {
    /// Pool and name, as last listed.
    name: String,
    /// Each of its bytes.
    content: u8,
    /// Whether it has the snapshot `s`, and whether that is protected.
    has_snapshot: Option<bool>,
    is_protected: Option<bool>,
    is_scheduled: Option<bool>,
    vms: BTreeSet<String>,
    /// The VM that was created with it.
    made_for: Option<String>,
    /// The step that last asked for its removal.
    doomed_at: Option<u64>,
}

/// What a request means for the model.
enum Effect {
    Nothing,
    /// A new image of this name has this content.
    Creates(String, u8),
    /// These images may go.
    Removes(Vec<String>),
    Sets(String, fn(&mut Known) -> &mut Option<bool>, bool),
    Renames(String, String),
}

#[derive(Default)]
struct Model {
    /// By id.
    images: BTreeMap<String, Known>,
    /// The content of images that may appear, by name.
    expected: BTreeMap<String, u8>,
}

fn pick<T: Clone>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize].clone()
}

impl Model {
    /// The images that a removal names, and that nothing guards. It may take those of one VM.
    fn removable(&self, vm: &str, is_named: impl Fn(&Known) -> bool) -> Effect {
        let is_free =
            |known: &Known| known.vms.iter().all(|other| other == vm) && known.is_protected != Some(true);
        Effect::Removes(
            self.images
                .iter()
                .filter(|(_, known)| is_named(known) && is_free(known))
                .map(|(id, _)| id.clone())
                .collect(),
        )
    }

    fn draw(&self, rng: &mut Rng, host: &Host) -> (Request, Effect) {
        let (pool, vm, none) = (pick(rng, &POOLS), pick(rng, &VMS), json!({}));
        let new = format!("{pool}/{}", pick(rng, &IMAGES));
        let choice = rng.below(if self.images.len() < 3 { 4 } else { 26 });
        let all: Vec<(String, Known)> = self.images.clone().into_iter().collect();
        let (id, Known { name, content, .. }) =
            if all.is_empty() { Default::default() } else { pick(rng, &all) };
        let snap = format!("{name}@s");
        match choice {
            0 => (request("pool create", pool, json!({"size": "1", "pg_num": "2"})), Effect::Nothing),
            1..=3 => {
                let (file, content) = (host.path("disk.raw"), rng.between(128, 255) as u8);
                std::fs::write(&file, vec![content; LEN]).unwrap();
                (
                    request("image import", file.to_str().unwrap(), none).and("to", &new),
                    Effect::Creates(new, content),
                )
            }
            4 | 5 => (
                request("pool set", pool, none).and("key", "name").and("value", pick(rng, &POOLS)),
                Effect::Nothing,
            ),
            6 => (
                request("pool set", pool, none).and("key", "trash").and("value", pick(rng, &["0", "7d"])),
                Effect::Nothing,
            ),
            7 => (
                request("pool rm", pool, json!({"confirm": pool})),
                self.removable("", |known| known.name.starts_with(pool)),
            ),
            8..=10 => {
                let to = format!("{}{}", &name[..1], &new[1..]);
                (request("image rename", &name, none).and("to", &to), Effect::Renames(id, to))
            }
            11 | 12 => (request("image rm", &name, none), self.removable("", |known| known.name == name)),
            13 => (
                Request("image trash purge", vec![], json!({"all": true})).and("pool", pool),
                Effect::Nothing,
            ),
            14 | 15 => (
                Request("image snap create", vec![("names", snap)], none),
                Effect::Sets(id, |known| &mut known.has_snapshot, true),
            ),
            16 => (
                request("image snap rm", &snap, none),
                Effect::Sets(id, |known| &mut known.has_snapshot, false),
            ),
            17 => (
                request("image snap protect", &snap, none),
                Effect::Sets(id, |known| &mut known.is_protected, true),
            ),
            18 | 19 => {
                let parent = self.images.values().find(|known| known.has_snapshot == Some(true));
                let (snap, content) =
                    parent.map_or((snap, content), |known| (format!("{}@s", known.name), known.content));
                (
                    Request("image clone", vec![("from", snap)], none).and("name", &new),
                    Effect::Creates(new, content),
                )
            }
            20 => (
                request("schedule add", &name, json!({"every": "1w"})),
                Effect::Sets(id, |known| &mut known.is_scheduled, true),
            ),
            21 | 22 => {
                let options =
                    json!({"pool": pool, "from": name, "memory": "64MB", "net": "none", "no_start": true});
                (request("vm create", vm, options), Effect::Creates(format!("{pool}/{vm}"), content))
            }
            23 | 24 => (request("vm set", vm, json!({pick(rng, &["attach", "iso"]): name})), Effect::Nothing),
            _ => (
                request("vm rm", vm, json!({"disks": true})),
                self.removable(vm, |known| known.vms.contains(vm) && known.made_for.as_deref() == Some(vm)),
            ),
        }
    }

    /// Compares the listing with the model, and learns names. Only the VM `changed` may have other images than before.
    fn look(&mut self, operator: &Operator, step: u64, changed: &[String]) {
        let mut before = std::mem::take(&mut self.images);
        for listed in operator.list(&["image", "ls"]).iter().filter(|listed| listed["id"].is_string()) {
            let text = |key: &str| listed[key].as_str().unwrap().to_owned();
            let name = format!("{}/{}", text("pool"), text("name"));
            let new =
                || Known { content: self.expected[&name], is_scheduled: Some(false), ..Known::default() };
            let known = before.remove(&text("id")).unwrap_or_else(new);
            let users: Vec<&str> =
                listed["used_by"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
            let vms: BTreeSet<String> =
                users.iter().filter_map(|user| user.strip_prefix("VM ")).map(str::to_owned).collect();
            assert!(
                vms.symmetric_difference(&known.vms).all(|vm| changed.contains(vm)),
                "{listed}, was {known:?}"
            );
            assert!(
                known.is_scheduled.is_none_or(|is| is == users.contains(&"a schedule")),
                "{listed}, was {known:?}"
            );
            assert!(listed["problem"].is_null(), "{listed}");
            self.images.insert(text("id"), Known { name, vms, ..known });
        }
        // The last request of a killed command may be executed after the next listing.
        before.retain(|_, known| known.doomed_at.is_none_or(|at| step > at + 1));
        assert!(before.is_empty(), "lost: {before:?}");
    }

    fn verify(&self, operator: &Operator) {
        for known in self.images.values() {
            let is_kept = known.has_snapshot == Some(true) || known.is_protected == Some(true);
            for name in [known.name.clone()].into_iter().chain(is_kept.then(|| format!("{}@s", known.name))) {
                let read = operator.host().run(&["image", "export", &name, "-"]);
                assert!(
                    read.stdout == vec![known.content; LEN],
                    "{name}: {}",
                    String::from_utf8_lossy(&read.stderr)
                );
            }
        }
        for vm in operator.list(&["vm", "ls"]) {
            for verb in ["start", "stop"] {
                operator.host().ok(&["vm", verb, vm["name"].as_str().unwrap()]);
            }
        }
    }
}

#[test]
fn what_was_not_removed_reads_right_and_every_vm_starts() {
    let (seed, steps) = (seeds::first(1), seeds::number("CAIRN_STEPS").unwrap_or(150));
    let (operator, mut rng, mut model) = (Operator::new(), Rng::new(seed), Model::default());
    for pool in &POOLS[..2] {
        operator.host().ok(&["pool", "create", pool, "--size", "1", "--pg-num", "2"]);
    }
    let (mut usual, mut counts, mut killed_vm) = (Duration::from_millis(100), BTreeMap::new(), None);
    for step in 1..=steps {
        let ((request, effect), since) = (model.draw(&mut rng, operator.host()), Instant::now());
        let outcome = match rng.below(6) {
            0 => {
                operator.kill_after(&request, usual * rng.between(30, 100) as u32 / 100);
                None
            }
            1 | 2 if request.0 != "image import" => Some(operator.by_api(&request)),
            _ => Some(operator.by_command(&request).inspect(|_| usual = since.elapsed().min(2 * usual))),
        };
        eprintln!("seed {seed}, step {step}: {}: {outcome:?}", request.words().join(" "));
        let is_done = outcome.map(|outcome| outcome.is_ok());
        *counts.entry(is_done).or_insert(0) += 1;
        match &effect {
            _ if is_done == Some(false) => {}
            Effect::Nothing | Effect::Renames(..) => {}
            Effect::Creates(name, content) => _ = model.expected.insert(name.clone(), *content),
            Effect::Removes(ids) => {
                ids.iter().for_each(|id| model.images.get_mut(id).unwrap().doomed_at = Some(step))
            }
            Effect::Sets(id, field, value) => {
                *field(model.images.get_mut(id).unwrap()) = is_done.map(|_| *value)
            }
        }
        let vm = (request.0.starts_with("vm ") && is_done != Some(false)).then(|| request.1[0].1.clone());
        model.look(&operator, step, &killed_vm.into_iter().chain(vm.clone()).collect::<Vec<_>>());
        if let ("vm create", Effect::Creates(name, _), Some(_)) = (request.0, &effect, &vm) {
            model
                .images
                .values_mut()
                .filter(|known| known.name == *name)
                .for_each(|known| known.made_for = vm.clone());
        }
        killed_vm = vm.filter(|_| is_done.is_none());
        match (effect, is_done) {
            (Effect::Renames(id, to), Some(true)) => assert_eq!(model.images[&id].name, to),
            (Effect::Creates(name, _), Some(true)) => {
                assert!(model.images.values().any(|known| known.name == name))
            }
            _ => {}
        }
        if step.is_multiple_of(50) || step == steps {
            model.verify(&operator);
        }
    }
    eprintln!("killed, refused, done: {:?}", counts.values());
    assert!(counts.len() == 3 && counts[&Some(true)] > steps / 5, "{counts:?}");
}

#[test]
fn commands_and_the_api_leave_the_same_state_and_the_same_audit_entries() {
    let (operator, none) = (Operator::new(), || json!({}));
    let vm = json!({"pool": "p", "disk": "1.5 MB", "iso": "p/web.iso", "memory": "1Gi", "cpu": "host", "panic_device": "off", "disk_transport": "nbd", "physical_block": "512B", "vhost_net": "off", "machine_type": "pc-q35-7.1", "uefi": true, "no_start": true});
    // Each with a part of its refusal.
    let story = [
        (request("pool create", "p", json!({"size": "1", "pg_num": "2"})), ""),
        (request("image create", "p/web.iso", json!({"size": "1000"})), ""),
        (request("vm create", "web", vm.clone()), ""),
        (request("vm create", "db", vm), ""),
        (request("image rm", "p/web", none()), "VM web"),
        (request("image trash mv", "p/web.iso", none()), "VM db, VM web"),
        (request("image resize", "p/web", json!({"size": "1MiB", "allow_shrink": true})), "VM web"),
        (request("image resize", "p/web", json!({"size": "+1M"})), ""),
        (request("pool rm", "p", json!({"confirm": "p"})), "VM db"),
        (request("vm set", "db", json!({"iso": "p/web.uefi"})), ""),
        (request("vm rm", "web", json!({"disks": true})), "VM db"),
        (request("vm set", "db", json!({"attach": "p/web"})), "VM web"),
        (request("vm set", "db", json!({"eject": true, "priority": "-3"})), ""),
        (request("image rename", "p/db", none()).and("to", "p/db.old"), ""),
        (request("pool set", "p", none()).and("key", "name").and("value", "q"), ""),
        (request("vm rm", "web", json!({"disks": true})), ""),
        (request("image create", "q/db", json!({"size": "1M"})), ""),
        (request("vm set", "db", json!({"attach": "q/db"})), ""),
        // It takes its renamed disk, and leaves the one that only has its name.
        (request("vm rm", "db", json!({"disks": true})), ""),
        (request("image rm", "q/db.old", none()), "there is no image"),
        (request("image rm", "q/db", none()), ""),
        (request("pool rm", "q", json!({"confirm": "q"})), ""),
    ];
    let tell = |ask: fn(&Operator, &Request) -> Result<Value, String>| {
        let step = |(request, refusal): &(Request, &str)| {
            let outcome = ask(&operator, request);
            let is_right = outcome
                .as_ref()
                .map_or_else(|why| !refusal.is_empty() && why.contains(refusal), |_| refusal.is_empty());
            assert!(is_right, "{request:?}: {outcome:?}");
            let entry = operator.list(&["user", "log"]).pop().unwrap();
            assert!(
                entry["command"].as_str().unwrap().starts_with(&format!("cairn {}", request.0)),
                "{entry}"
            );
            let vm = operator.by_command(&self::request("vm show", "db", none()));
            let mut seen = json!([outcome, entry, operator.list(&["image", "ls"]), vm]);
            forget(
                &mut seen,
                &[
                    "id",
                    "object_prefix",
                    "who",
                    "at_ms",
                    "since_ms",
                    "mac",
                    "spec",
                    "uuid",
                    "vmgenid",
                    "incarnation",
                ],
            );
            seen
        };
        story.iter().map(step).collect::<Vec<_>>()
    };
    let by_command = tell(Operator::by_command);
    assert_eq!(by_command[14][3]["Ok"]["disks"], json!([{"image": "q/db.old", "kind": "disk"}]));
    for (by_command, by_api) in by_command.iter().zip(&tell(Operator::by_api)) {
        assert_eq!(by_command, by_api);
    }
}

#[test]
fn the_cluster_empties_the_trash_except_for_the_disks_of_vms() {
    let operator = Operator::new();
    let ok = |line: &str| operator.host().ok(&line.split(' ').collect::<Vec<_>>());
    ok("pool create p --size 1 --pg-num 2");
    ok("pool create q --size 1 --pg-num 2");
    ok("vm create web --pool p --disk 1MiB --no-start");
    ok("image create q/a --size 1MiB");
    ok("image trash mv p/web --keep 1s --force");
    ok("image trash mv q/a --keep 1s");
    // A mgr purges soon after its start, one pool after the other.
    operator.host().switch_off();
    operator.host().switch_on();
    let list = request("image trash ls", "q", json!({}));
    operator.host().wait_for("the purge", |_| operator.by_command(&list) == Ok(json!([])));
    ok("image trash restore p/web");
    ok("image create q/mirror --size 1MiB");
    ok("image demote q/mirror");
    operator.host().refused(&["vm", "set", "web", "--attach", "q/mirror"], "cairn image promote");
}

#[test]
fn a_task_names_the_user_of_the_api() {
    let operator = Operator::new();
    let create = Request("osd create", Vec::new(), json!({"node": "n1", "size": "1GiB"}));
    operator.by_api(&create).unwrap();
    let task = operator.list(&["task", "ls"]).pop().unwrap();
    assert!(task["user"].as_str().is_some_and(|user| user.contains("robot")), "{task}");
    assert_eq!(task["asked_by"], "client.n1");
}

#[test]
#[ignore = "takes minutes: ./test --long processes"]
fn a_request_ends_if_the_machine_of_its_task_dies() {
    let operator = Operator::of(Hosts::with_cluster(3, "1GiB"));
    let url = format!("https://{}:7180/api/v1/actions/node/restart", operator.host().address);
    let mut curl = operator.host().program("curl");
    curl.args([
        "-sk",
        "-m",
        "420",
        "--noproxy",
        "*",
        "-H",
        &operator.bearer,
        "--json",
        r#"{"node":"n3"}"#,
        &url,
    ]);
    let curl = curl.stdout(Stdio::piped()).spawn().unwrap();
    soon("the task runs", || {
        operator
            .list(&["task", "ls"])
            .iter()
            .any(|task| task["state"] == "running" && task["command"] == "cairn node restart n3")
    });
    operator.hosts.all()[2].cut_power();
    let answer = String::from_utf8(curl.wait_with_output().unwrap().stdout).unwrap();
    assert!(answer.contains("n3 has stopped reporting"), "{answer}");
}

/// Removes what differs from one run to the next.
fn forget(value: &mut Value, keys: &[&str]) {
    match value {
        Value::Array(all) => all.iter_mut().for_each(|value| forget(value, keys)),
        Value::Object(all) => {
            all.retain(|key, _| !keys.contains(&key.as_str()));
            all.values_mut().for_each(|value| forget(value, keys));
        }
        _ => {}
    }
}
