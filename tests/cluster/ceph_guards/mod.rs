//! Each command and route that changes an image meets each kind of user of that image. `rows.txt` is the table.
//!
//! Needs: root, e2fsprogs, curl, nftables, guests, rbd

use crate::harness::ceph::CephClient;
use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::harness::{Cluster, program, soon, tools};
use crate::users::ask;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

const DATA_LEN: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Debug)]
enum User {
    Stopped,
    Running,
    Gateway,
    Librbd,
    Lockless,
    Reader,
}

/// In the order of the table.
const USERS: [User; 6] =
    [User::Stopped, User::Running, User::Gateway, User::Librbd, User::Lockless, User::Reader];

struct Row {
    key: &'static str,
    outcomes: &'static [u8],
    arguments: &'static str,
}

fn lines(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn rows() -> impl Iterator<Item = Row> {
    lines(include_str!("rows.txt")).map(|line| {
        let [key, outcomes, arguments] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        Row { key, outcomes: outcomes.as_bytes(), arguments }
    })
}

fn is_route(key: &str) -> bool {
    key.contains('/')
}

#[track_caller]
fn assert_listed(offered: &BTreeSet<String>, are_routes: bool) {
    let others = lines(include_str!("others.txt")).flat_map(|line| line.split(',')).map(str::trim);
    let listed =
        rows().map(|row| row.key).chain(others).filter(|key| !key.is_empty() && is_route(key) == are_routes);
    let listed: BTreeSet<String> = listed.map(str::to_owned).collect();
    let differing: Vec<_> = listed.symmetric_difference(offered).collect();
    assert!(differing.is_empty(), "add these to rows.txt or others.txt, or remove them there: {differing:?}");
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The commands without subcommands, as the help lists them.
fn commands(below: &str) -> BTreeSet<String> {
    let mut command = std::process::Command::new(program());
    let help = tools::output(command.args(words(below)).arg("-h").env("COLUMNS", "10000")).unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    let Some((_, list)) = help.split_once("Commands:\n") else { return [below.trim().to_owned()].into() };
    let names = list.lines().map_while(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| *name != "help").flat_map(|name| commands(&format!("{below} {name}"))).collect()
}

#[test]
fn each_command_is_in_the_table() {
    assert_listed(&commands(""), false);
}

/// The cluster, with its API and a key for librbd.
struct Site {
    cluster: Cluster,
    api: String,
    bearer: String,
    rbd: CephClient,
}

impl Site {
    fn new() -> Site {
        let cluster = Cluster::new();
        cluster.ok(&words("up --detach --mons 1 --osd-size 1GiB --nodes"));
        let api = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let conf = std::fs::File::options().append(true).open(cluster.path(".cairn/mgr.a/daemon.toml"));
        writeln!(conf.unwrap(), "web_listen = \"{api}\"").unwrap();
        std::fs::write(cluster.path("data"), [0xda; DATA_LEN]).unwrap();
        std::fs::write(cluster.path("other"), [0x07; DATA_LEN]).unwrap();
        std::fs::create_dir(cluster.path("nas")).unwrap();
        for line in [
            "dev stop mgr.a",
            "dev start mgr.a",
            "ceph enable",
            // A busy machine must not stop the VM.
            "ha lease 30s",
            "backup target add nas --path nas",
            "image import data vms/base --size 1MiB",
            "image snap create vms/base@s",
            "image import other vms/other",
            "image snap create vms/other@s",
            "image export-diff vms/other all.diff",
        ] {
            cluster.ok(&words(line));
        }
        let token = cluster.json(&words("token create tester --role admin"));
        let bearer = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
        soon("the API answers", || ask(&api, "/api/v1/me", &["--header", &bearer], None).0 == 200);
        let rbd = CephClient::operator(&cluster, "hv");
        Site { cluster, api, bearer, rbd }
    }

    /// The routes that may change something. Those of actions are commands.
    fn routes(&self) -> BTreeSet<String> {
        let api = ask(&self.api, "/api/openapi.json", &["--header", &self.bearer], None).1;
        let mut routes = BTreeSet::new();
        for (path, methods) in api["paths"].as_object().unwrap() {
            let path = path.trim_start_matches("/api/v1");
            let changes = methods
                .as_object()
                .unwrap()
                .keys()
                .filter(|it| *it != "get" && !path.starts_with("/actions/"));
            routes.extend(changes.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        routes
    }

    /// Carries out a row. An error has its text.
    fn attempt(&self, key: &str, arguments: &str) -> Result<(), String> {
        if is_route(key) {
            let (path, body) = arguments.split_once(' ').unwrap_or((arguments, ""));
            let options = ["--header", &self.bearer, "--request", words(key)[0]];
            let (status, answer) = ask(&self.api, &format!("/api/v1{path}"), &options, body.parse().ok());
            return if (200..300).contains(&status) { Ok(()) } else { Err(format!("{status} {answer}")) };
        }
        let mut command = self.cluster.command(&[words(key), words(arguments)].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A gateway that prints its address would not end.
        if key.ends_with(" serve") && BufReader::new(child.stdout.take().unwrap()).lines().next().is_some() {
            child.kill().and(child.wait()).unwrap();
            return Ok(());
        }
        let output = child.wait_with_output().unwrap();
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }
}

/// An image in a pool of its own, and its user.
struct Scene<'a> {
    site: &'a Site,
    user: User,
    name: String,
    id: String,
    client: Option<(Served, Nbd)>,
    /// What the image begins with.
    content: Vec<u8>,
}

impl Scene<'_> {
    fn new(site: &Site, user: User) -> Scene<'_> {
        let (name, content) = (format!("{user:?}").to_lowercase(), vec![0xda; DATA_LEN]);
        let mut scene = Scene { site, user, name, id: String::new(), client: None, content };
        scene.run(
            "pool create $N --pg-num 1; image clone vms/base@s $I; image create $N/trashed --size 1MiB;
             image trash mv $N/trashed; vm create $O --disk 1MiB --net none --no-start",
        );
        if user == User::Lockless {
            site.rbd.ok(&scene.expand("rbd feature disable $I fast-diff object-map exclusive-lock"));
        }
        scene.run("image snap create $I@s");
        scene.id =
            site.cluster.json(&words(&scene.expand("image info $I")))["id"].as_str().unwrap().to_owned();
        let conf = scene.expand("name: $N-imported\nmemory: 64\nscsi0: cairn:$N\n");
        std::fs::write(site.cluster.path(&scene.expand("$N.conf")), conf).unwrap();
        scene
    }

    fn expand(&self, text: &str) -> String {
        let text = text.replace("$ID", &self.id).replace("$API", &self.site.api);
        text.replace("$I", "$N/$N").replace("$O", "$N-other").replace("$V", "$N").replace("$N", &self.name)
    }

    fn run(&self, lines: &str) {
        self.expand(lines).split(';').for_each(|line| _ = self.site.cluster.ok(&words(line)));
    }

    fn create_vm(&self) {
        self.run("vm create $V --from $I --pool $N --memory 64MiB --cpus 1 --net none --no-start; vm snap create $V one");
    }

    /// Lets the user begin.
    fn enter(&mut self) {
        let (Site { cluster, rbd, .. }, image) = (self.site, self.expand("$I"));
        let served = match self.user {
            User::Stopped => return,
            User::Running => return self.run("vm start $V"),
            User::Gateway => Served::with(cluster, &image, "--force"),
            User::Reader => Served::with(cluster, &image, "--read-only"),
            User::Librbd | User::Lockless => Served::by_librbd(cluster, rbd, &image),
        };
        let nbd = Nbd::connect(&served.socket).unwrap();
        self.client = Some((served, nbd));
        assert!(self.is_unharmed());
    }

    /// Whether the user still has its data, and can write.
    fn is_unharmed(&mut self) -> bool {
        let Some((_, nbd)) = &mut self.client else {
            let exported = self.site.cluster.run(&words(&self.expand("image export $I -")));
            return exported.stdout.starts_with(&self.content);
        };
        let mut found = vec![0; DATA_LEN];
        nbd.send(1, Command::Read { offset: 0, len: DATA_LEN as u32 }).unwrap();
        if nbd.reply().unwrap() != (1, 0) || nbd.data(&mut found).is_err() || found != self.content {
            return false;
        }
        if self.user == User::Reader {
            return true;
        }
        self.content[..4096].iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
        nbd.send(2, Command::Write { offset: 0, data: &self.content[..4096] }).unwrap();
        nbd.reply().unwrap() == (2, 0)
    }

    /// Tries the rows with or without `$V`. Returns what went wrong.
    fn play(&mut self, of_vm: bool) -> Vec<String> {
        let name = match self.user {
            User::Stopped | User::Running => self.expand("VM $N"),
            User::Gateway | User::Reader => " of client.admin at 127.0.0.1".to_owned(),
            User::Librbd | User::Lockless => " of client.hv at 127.0.0.1".to_owned(),
        };
        let mut faults = Vec::new();
        for Row { key, outcomes, arguments } in rows().filter(|row| row.arguments.contains("$V") == of_vm) {
            let expected = outcomes[self.user as usize];
            if expected == b'-' {
                continue;
            }
            let (arguments, undo) = arguments.split_once(';').unwrap_or((arguments, ""));
            let outcome = self.site.attempt(key, &self.expand(arguments));
            let is_right = match (expected, &outcome) {
                (b'R', Err(said)) => said.contains(&name),
                // A row with a typing error would prove nothing.
                (b'E' | b'?', Err(said)) => {
                    !said.contains("unexpected argument") && !said.contains("required arg")
                }
                (b'+' | b'?', Ok(())) => true,
                _ => false,
            };
            let case = format!("{:?}: {key} {arguments}", self.user);
            if !is_right {
                faults.push(format!("{case}: expected {}, got {outcome:?}", expected as char));
            }
            if outcome.is_ok() && !undo.is_empty() {
                self.run(undo);
            }
            if !self.is_unharmed() {
                faults.push(format!("{case}: has harmed the user"));
                break;
            }
        }
        faults
    }
}

fn meet(site: &Site, user: User) -> Vec<String> {
    let mut scene = Scene::new(site, user);
    let is_vm = matches!(user, User::Stopped | User::Running);
    if is_vm {
        scene.create_vm();
    }
    scene.enter();
    let mut faults = scene.play(false);
    if faults.iter().any(|fault| fault.ends_with("harmed the user")) {
        return faults;
    }
    if let Some((mut served, nbd)) = scene.client.take() {
        drop(nbd);
        served.stop();
        scene.create_vm();
        scene.enter();
    }
    faults.extend(scene.play(true));
    if user == User::Running {
        assert_eq!(site.cluster.json(&["vm", "show", &scene.name])["state"], "started");
        scene.run("vm stop $V");
    }
    faults
}

#[test]
fn each_change_of_an_image_meets_each_user() {
    let site = Site::new();
    let faults = std::thread::scope(|scope| {
        let site = &site;
        let threads = USERS.map(|user| scope.spawn(move || meet(site, user)));
        threads
            .map(|thread| thread.join().unwrap_or_else(|_| vec!["a set-up has failed".to_owned()]))
            .concat()
    });
    let routes = site.routes();
    site.cluster.ok(&["down"]);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_listed(&routes, true);
}
