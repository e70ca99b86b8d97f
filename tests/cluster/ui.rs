//! The page of `cairn ui`: its API, and how it works in a browser (`tests/browser`).

use crate::harness::hosts::Hosts;
use crate::harness::{Cluster, guest, tools};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Parts of the API, each with the command that prints the same.
const SAME: [(&str, &[&str]); 7] = [
    ("nodes", &["node", "ls"]),
    ("disks", &["node", "disks"]),
    ("pools", &["pool", "ls"]),
    ("vms", &["vm", "ls"]),
    ("rules", &["rule", "ls"]),
    ("tasks", &["task", "ls"]),
    ("osds", &["osd", "df"]),
];

struct Page {
    server: Child,
    port: String,
    cookie: String,
}

impl Drop for Page {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Status, headers and body of an answer.
fn get(port: &str, path: &str, headers: &str) -> (u16, String, String) {
    ask(port, &format!("GET {path}"), headers, "")
}

fn ask(port: &str, what: &str, headers: &str, body: &(impl AsRef<[u8]> + ?Sized)) -> (u16, String, String) {
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    let len = body.as_ref().len();
    let fixed = format!("Host: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: {len}\r\n");
    let head = format!("{what} HTTP/1.1\r\n{fixed}{headers}\r\n");
    stream.write_all(&[head.as_bytes(), body.as_ref()].concat()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_owned(), body.to_owned())
}

impl Page {
    fn open(cluster: &Cluster) -> Self {
        let mut server = cluster
            .command(&["ui", "--port", "0", "--format", "json"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut url = String::new();
        let mut lines = BufReader::new(server.stdout.take().unwrap());
        while !url.contains('}') {
            assert!(lines.read_line(&mut url).unwrap() > 0, "{url}");
        }
        let url = serde_json::from_str::<Value>(&url).unwrap()["url"].as_str().unwrap().to_owned();
        let (port, entrance) = url.strip_prefix("http://127.0.0.1:").unwrap().split_once('/').unwrap();
        let (status, head, _) = get(port, &format!("/{entrance}"), "");
        let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
        let cookie = format!("Cookie: {}\r\n", cookie.split(';').next().unwrap());
        assert_eq!(status, 303);
        Page { server, port: port.to_owned(), cookie }
    }

    fn text(&self, path: &str) -> String {
        let (status, head, body) = get(&self.port, path, &self.cookie);
        assert_eq!(status, 200, "{path}: {body}");
        assert!(head.contains("content-security-policy: default-src 'self'"), "{head}");
        body
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.text(&format!("/api/v1/{name}"))).unwrap()
    }

    /// Asks for a change, as the page does.
    fn change(&self, name: &str, body: &Value) -> (u16, Value) {
        let headers =
            format!("{}Sec-Fetch-Site: same-origin\r\nContent-Type: application/json\r\n", self.cookie);
        let (status, _, text) = ask(&self.port, &format!("POST /api/v1/{name}"), &headers, &body.to_string());
        (status, serde_json::from_str(&text).unwrap())
    }
}

// Needs: archives
#[test]
fn an_upload_is_converted_like_an_import_and_a_download_resumes() {
    let cluster = Cluster::small("1GiB");
    let page = Page::open(&cluster);
    let script = "cd \"$0\"; seq 400000 | head -c 2M >raw; qemu-img convert -O qcow2 raw q; gzip -1k q raw
                  head -c 1M q >cut; echo '<html>' >page";
    tools::succeed("sh", &["-ec", script, cluster.path("").to_str().unwrap()]);
    let raw = std::fs::read_to_string(cluster.path("raw")).unwrap();
    let headers = format!("{}Sec-Fetch-Site: same-origin\r\n", page.cookie);
    let upload = |name: &str| {
        let bytes = std::fs::read(cluster.path(name)).unwrap();
        let (_, begun) = page
            .change("pools/vms/uploads", &json!({"name": name, "size": bytes.len().next_multiple_of(512)}));
        let (image, id) = (format!("/api/v1/images/vms/{name}"), begun["upload"].as_str().unwrap());
        assert_eq!(
            ask(&page.port, &format!("PUT {image}/data?upload={id}&offset=0"), &headers, &bytes).0,
            204
        );
        format!("POST {image}/finish?upload={id}")
    };
    for name in ["raw", "raw.gz", "q.gz"] {
        let finish = upload(name);
        // The second request stands for a lost answer.
        for _ in 0..2 {
            let (status, _, said) = ask(&page.port, &finish, &headers, "");
            assert_eq!(status, 204, "{name}: {said}");
        }
        assert!(cluster.ok(&["image", "export", &format!("vms/{name}"), "-"]) == raw, "{name}");
    }
    for (name, cause) in [("cut", "qcow2 image is truncated"), ("page", "an HTML page")] {
        let finish = upload(name);
        let (status, _, said) = ask(&page.port, &finish, &headers, "");
        assert!(status == 422 && said.contains(cause), "{said}");
        assert_eq!(ask(&page.port, &format!("{finish}&raw=true"), &headers, "").0, 204);
    }

    let download = |more: &str| {
        get(&page.port, "/api/v1/images/vms/raw/snapshots/s/data", &format!("{headers}{more}\r\n"))
    };
    cluster.ok(&["image", "snap", "create", "vms/raw@s"]);
    let (status, head, part) = download("Range: bytes=7-11");
    assert_eq!((status, &part[..]), (206, &raw[7..12]));
    assert!(head.contains("content-range: bytes 7-11/2097152"), "{head}");
    let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    let rest = format!("Range: bytes=12-\r\nIf-Range: {tag}");
    assert!(download(&rest).2 == raw[12..]);
    assert_eq!(download("Range: bytes=2097152-").0, 416);
    for verb in ["rm", "create"] {
        cluster.ok(&["image", "snap", verb, "vms/raw@s"]);
    }
    assert_eq!(download(&rest).0, 200, "a namesake is another file");
}

#[test]
fn a_download_is_of_one_moment_and_is_in_the_audit_log() {
    use crate::copies::{LEN, create_disk, snapshots, write_both_ends};
    let cluster = Cluster::small("1GiB");
    let page = Page::open(&cluster);
    create_disk(&cluster);
    let path = "/api/v1/images/vms/a/data";
    let part = || get(&page.port, path, &format!("{}Range: bytes=7-8\r\n", page.cookie));
    assert_eq!(part().2, "\x01\x01");
    let served = crate::harness::served::Served::start(&cluster, "vms/a");
    write_both_ends(&served, 1);
    assert_eq!(part().0, 409, "parts of a disk in use would be of different moments");

    let mut stream = TcpStream::connect(format!("127.0.0.1:{}", page.port)).unwrap();
    let Page { port, cookie, .. } = &page;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n{cookie}\r\n")
        .unwrap();
    let mut answer = vec![0; 1 << 20];
    stream.read_exact(&mut answer).unwrap();
    write_both_ends(&served, 2);
    stream.read_to_end(&mut answer).unwrap();
    assert!(answer.ends_with(&vec![1; LEN]));
    assert_eq!(snapshots(&cluster, "vms/a"), 0);
    assert!(page.text("/api/v1/activity").contains("\"cairn image export vms/a FILE\""));
}

#[test]
fn the_page_shows_what_the_commands_print_to_who_has_the_link() {
    let cluster = Cluster::small("1GiB");
    let page = Page::open(&cluster);
    assert_eq!(get(&page.port, "/", "").0, 401);
    assert_eq!(get(&page.port, "/api/v1/status", "").0, 401);
    assert_eq!(get(&page.port, "/api/v1/else", &page.cookie).0, 404);

    assert!(page.text("/machines").contains("<title>"));

    for (name, command) in SAME {
        let [from_page, printed] = [page.json(name), cluster.json(command)];
        match name {
            // Statistics change from one second to the next.
            "osds" => assert_eq!(from_page["osds"][0]["id"], printed["osds"][0]["id"]),
            "pools" => assert_eq!(from_page[0]["name"], printed[0]["name"]),
            _ => assert_eq!(from_page, printed, "{name}"),
        }
    }
    let status = page.json("status");
    assert_eq!(status["fsid"], cluster.json(&["status"])["fsid"]);
    assert_eq!(page.json("df")["pools"][0]["name"], cluster.json(&["df"])["pools"][0]["name"]);
    assert_eq!(page.change("actions/balancer/off", &json!({})).0, 200);
    assert_eq!(page.json("balancer")["state"], "off");
    let may_stop = page.json("safe-to-stop");
    assert!(
        may_stop
            .as_array()
            .is_some_and(|machines| machines.iter().all(|machine| machine["safe"].is_boolean()))
    );

    let (status, made) = page.change("pools", &json!({"name": "fast", "size": 2, "pg_num": 8}));
    assert_eq!((status, &made["pg_num"]), (201, &json!(8)), "{made}");
    assert_eq!(cluster.json(&["pool", "show", "fast"])["size"], 2);
    let (status, problem) = page.change("pools", &json!({"name": "fast"}));
    assert_eq!((status, &problem["title"]), (409, &json!("Conflict")), "{problem}");
    assert_eq!(page.change("vms/none/start", &json!({})).0, 404);
    // Another page that the browser shows sends the cookie, too.
    let elsewhere = format!("{}Origin: http://evil.example\r\n", page.cookie);
    assert_eq!(ask(&page.port, "POST /api/v1/vms/none/start", &elsewhere, "").0, 403);
}

/// Has `node` run a file of `tests/browser`.
fn checks(mut node: Command, file: &str) -> Command {
    node.arg("--test-reporter=spec")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/browser").join(file))
        .env("CAIRN", env!("CARGO_BIN_EXE_cairn"))
        .env("CAIRN_BROWSER_TOOLS", tools::cached("CAIRN_BROWSER_TOOLS", "browser"));
    node
}

// Needs: root, e2fsprogs, nftables, guests, browser
#[test]
fn the_page_works_in_a_browser() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, third] = hosts.all() else { panic!() };
    let result = checks(first.program("node"), "all.mjs")
        .env("NEW_DISK", first.attach_disk("", 1 << 30))
        .env("EMPTY_DISK", second.attach_disk("", 1 << 30))
        .env("USED_DISK", third.attach_disk("photos", 1 << 30))
        .status();
    assert!(result.unwrap().success());
}

// Needs: root, e2fsprogs, nftables, guests, browser
#[test]
fn the_page_works_with_failures_of_vms_and_backups() {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--nodes", "--osd-size", "1GiB"]);
    let status = checks(Command::new("node"), "outcomes.mjs").current_dir(cluster.path("")).status();
    assert!(status.unwrap().success());
}

// Needs: root, e2fsprogs, nftables, guests, browser
#[test]
fn the_page_runs_changes_of_storage_and_users_as_it_shows_them() {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osd-size", "1GiB", "--nodes"]);
    let mut node = Command::new("node");
    node.current_dir(cluster.path("")).env_remove("CAIRN_CONF");
    assert!(checks(node, "changes.mjs").status().unwrap().success());
}

// Needs: root, e2fsprogs, nftables, guests, browser
#[test]
fn the_page_runs_tasks_of_disks_and_shows_how_they_end() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, _] = hosts.all() else { panic!() };
    let mut browser = checks(first.program("node"), "disk-tasks.mjs");
    assert!(browser.env("EMPTY_DISK", second.attach_disk("", 1 << 30)).status().unwrap().success());
}

// Needs: root, e2fsprogs, nftables, guests, browser
#[test]
#[ignore = "takes minutes: ./test --long browser"]
fn the_page_works_with_3_and_with_300_vms() {
    assert!(checks(Command::new("node"), "gallery.mjs").status().unwrap().success());
}

// Needs: root, e2fsprogs, nftables, guests, browser, installer
#[test]
#[ignore = "takes minutes: ./test --long browser"]
fn the_page_manages_a_cluster_from_empty_disks_to_a_failover() {
    let hosts = Hosts::new(3);
    let [first, others @ ..] = hosts.all() else { panic!() };
    first.init();
    others.iter().for_each(|host| host.join(&first.invite()));
    let disks: Vec<String> = hosts.all().iter().map(|host| host.attach_disk("", 1 << 30)).collect();
    // `installer.mjs` adds the script.
    let kernel = guest::write_system(&first.path("initramfs"), ". /script");
    let mut browser = checks(first.program("node"), "tour.mjs");
    let mut browser = browser.env("DISKS", disks.join(" ")).env("KERNEL", kernel).spawn().unwrap();
    while browser.try_wait().unwrap().is_none() {
        // The one thing that no browser can do.
        for host in others.iter().filter(|host| std::fs::remove_file(host.path("cut-power")).is_ok()) {
            host.cut_power();
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert!(browser.wait().unwrap().success());
}
