//! People who sign in to the page, and programs with tokens. curl is the browser.
//!
//! Needs: curl

use crate::harness::{Cluster, SOON, soon, tools};
use serde_json::{Value, json};
use std::fs::OpenOptions;
use std::io::Write;
use std::net::TcpListener;

/// The addresses at which the mgrs of a cluster serve the page, after a restart.
pub fn addresses(cluster: &Cluster) -> Vec<String> {
    let status = cluster.wait_for("three mgrs", SOON, |status| {
        status["mgr"]["standbys"].as_array().is_some_and(|standbys| standbys.len() == 2)
    });
    let mgr = &status["mgr"];
    let names = [&mgr["active"], &mgr["standbys"][0], &mgr["standbys"][1]].map(|name| name.as_str().unwrap());
    let ports = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = ports.map(|port| port.local_addr().unwrap().to_string());
    for (name, address) in names.iter().zip(&addresses) {
        let conf = cluster.path(&format!(".cairn/mgr.{name}/daemon.toml"));
        let mut conf = OpenOptions::new().append(true).open(conf).unwrap();
        writeln!(conf, "web_listen = \"{address}\"").unwrap();
        for action in ["stop", "start"] {
            cluster.ok(&["dev", action, &format!("mgr.{name}")]);
        }
    }
    addresses.to_vec()
}

/// Status and body of an answer, or 0 if nobody answers.
pub fn ask(address: &str, path: &str, options: &[&str], body: Option<Value>) -> (u16, Value) {
    let url = format!("https://{address}{path}");
    let origin = format!("Origin: https://{address}");
    let mut arguments =
        vec!["--silent", "--insecure", "--http2", "--write-out", "\n%{http_version} %{http_code}"];
    let body = body.map(|body| body.to_string());
    if let Some(body) = &body {
        arguments.extend(["--data", body, "--header", "Content-Type: application/json", "--header", &origin]);
    }
    let output = tools::run("curl", &[&arguments[..], options, &[&url]].concat());
    let text = String::from_utf8(output.stdout).unwrap();
    let (text, status) = text.rsplit_once('\n').unwrap();
    let (version, status) = status.split_once(' ').unwrap();
    assert!(status == "000" || version == "2", "HTTP {version}");
    (status.parse().unwrap(), serde_json::from_str(text).unwrap_or_default())
}

#[test]
fn people_sign_in_at_any_mgr_and_may_do_what_their_role_says() {
    let cluster = Cluster::new();
    cluster.run(&["up", "--detach", "--osds", "1", "--osd-size", "1GiB"]);
    let addresses = addresses(&cluster);
    // One of them is a standby.
    let [one, other] = [&addresses[0], &addresses[1]];
    assert_eq!(ask(one, "/", &[], None).0, 0, "nobody can sign in, so nobody listens");

    let user = cluster.json(&["user", "create", "anna", "--role", "operator"]);
    soon("all mgrs serve the page", || {
        addresses.iter().all(|address| ask(address, "/login", &[], None).0 == 200)
    });
    assert_eq!(ask(one, "/", &[], None).0, 303);
    assert_eq!(ask(one, "/api/v1/status", &[], None).0, 401);

    let jar = cluster.path("cookies");
    let jar = jar.to_str().unwrap();
    let keep = ["--cookie-jar", jar];
    let sign_in = |password: &Value| {
        ask(one, "/api/v1/login", &keep, Some(json!({"name": "anna", "password": password})))
    };
    let (status, problem) = sign_in(&json!("wrong password"));
    assert_eq!((status, &problem["detail"]), (401, &json!("wrong name or password")));
    assert_eq!(sign_in(&user["password"]).0, 204);

    // The ticket is valid at a mgr that has never seen her.
    let signed_in = ["--cookie", jar];
    assert_eq!(ask(other, "/api/v1/status", &signed_in, None).0, 200);
    let (status, made) = ask(other, "/api/v1/pools", &signed_in, Some(json!({"name": "fast", "size": 1})));
    assert_eq!(status, 201, "{made}");
    let log = cluster.json(&["user", "log"]);
    assert_eq!(log[0]["command"], "cairn user create anna --role operator");
    assert_eq!(
        (&log[1]["who"], &log[1]["command"]),
        (&json!("anna"), &json!("cairn pool create fast --size 1"))
    );

    let token = cluster.json(&["token", "create", "backup", "--role", "viewer@/pools", "--expires", "1d"]);
    let bearer = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
    let program = ["--header", &bearer[..]];
    soon("the token is known", || ask(other, "/api/v1/pools", &program, None).0 == 200);
    assert_eq!(ask(other, "/api/v1/vms", &program, None).0, 403);
    assert_eq!(ask(other, "/api/v1/pools", &program, Some(json!({"name": "more"}))).0, 403);

    // A list shows what somebody may see, and nothing else.
    cluster.ok(&["pool", "create", "other", "--size", "1"]);
    for image in ["fast/disk", "other/disk"] {
        cluster.ok(&["image", "create", image, "--size", "1GiB"]);
    }
    let token = cluster.json(&["token", "create", "one-pool", "--role", "viewer@/pools/fast"]);
    let bearer = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
    let program = ["--header", &bearer[..]];
    soon("the other token is known", || ask(other, "/api/v1/me", &program, None).0 == 200);
    for (list, key) in [("pools", "name"), ("images", "pool")] {
        let (status, shown) = ask(other, &format!("/api/v1/{list}"), &program, None);
        let names: Vec<&Value> = shown.as_array().into_iter().flatten().map(|item| &item[key]).collect();
        assert_eq!((status, names), (200, vec![&json!("fast")]), "{list}: {shown}");
    }
    cluster.ok(&["image", "snap", "create", "other/disk@hush"]);
    cluster.ok(&["image", "clone", "other/disk@hush", "fast/copy"]);
    cluster.ok(&[
        "vm",
        "create",
        "payroll",
        "--pool",
        "other",
        "--disk",
        "1MiB",
        "--net",
        "none",
        "--no-start",
    ]);
    cluster.ok(&["vm", "disk", "add", "payroll", "--image", "fast/disk"]);
    let shown = ask(other, "/api/v1/images", &program, None).1.to_string();
    assert!(shown.contains("(hidden)") && shown.contains("VM with a hidden name"), "{shown}");
    assert!(["other", "hush", "payroll"].iter().all(|name| !shown.contains(name)), "{shown}");
    // There is one OSD for three copies. Images of other pools are listed all the same.
    cluster.ok(&["pool", "create", "silent"]);
    let (status, shown) = ask(other, "/api/v1/images", &signed_in, None);
    let silent = shown.as_array().into_iter().flatten().find(|listed| listed["pool"] == "silent");
    assert!(status == 200 && silent.is_some_and(|listed| listed["failure"].is_string()), "{shown}");
    assert!(shown.as_array().is_some_and(|images| images.iter().any(|image| image["name"] == "disk")));
    assert_eq!(ask(other, "/api/v1/images/other/disk/snapshots", &program, None).0, 403);
    assert_eq!(ask(other, "/api/v1/nodes", &program, None).0, 403);
    cluster.ok(&["token", "rm", "one-pool"]);

    cluster.ok(&["user", "rotate-session-key"]);
    soon("no mgr takes the old key", || {
        addresses.iter().all(|address| ask(address, "/api/v1/status", &signed_in, None).0 == 401)
    });
    assert_eq!(sign_in(&user["password"]).0, 204);
    assert_eq!(ask(other, "/api/v1/status", &signed_in, None).0, 200);

    // She signs in and out in another browser, whose cookie somebody has copied.
    let copied = cluster.path("copied");
    let copied = copied.to_str().unwrap();
    let anna = json!({"name": "anna", "password": user["password"]});
    assert_eq!(ask(one, "/api/v1/login", &["--cookie-jar", copied], Some(anna)).0, 204);
    let status_at = |address| ask(address, "/api/v1/status", &["--cookie", copied], None).0;
    assert_eq!(status_at(other), 200);
    assert_eq!(ask(one, "/api/v1/logout", &["--cookie", copied], Some(json!({}))).0, 204);
    assert_eq!(status_at(one), 401);
    soon("no mgr takes that cookie", || addresses.iter().all(|address| status_at(address) == 401));
    assert_eq!(ask(other, "/api/v1/status", &signed_in, None).0, 200);

    cluster.ok(&["user", "passwd", "anna"]);
    soon("her session has ended", || ask(other, "/api/v1/status", &signed_in, None).0 == 401);
    cluster.ok(&["user", "rm", "anna"]);
    cluster.ok(&["token", "rm", "backup"]);
    soon("nobody listens any more", || ask(one, "/login", &[], None).0 == 0);
}

#[test]
fn an_admin_lets_others_in_without_a_terminal() {
    let cluster = Cluster::new();
    cluster.run(&["up", "--detach", "--osds", "1", "--osd-size", "1GiB"]);
    let address = &addresses(&cluster)[0];
    let admin = cluster.json(&["user", "create", "zoe", "--role", "admin"]);
    soon("the mgr serves the page", || ask(address, "/login", &[], None).0 == 200);
    let jars = ["zoe", "ben"].map(|name| cluster.path(name).to_str().unwrap().to_owned());
    let [zoe, ben] = jars.each_ref().map(|jar| ["--cookie", jar, "--cookie-jar", jar]);
    let sign_in = |who: &[&str], name: &str, password: &Value| {
        ask(address, "/api/v1/login", who, Some(json!({"name": name, "password": password}))).0
    };
    assert_eq!(sign_in(&zoe, "zoe", &admin["password"]), 204);

    let wanted = json!({"name": "ben", "roles": [{"path": "/", "role": "viewer"}]});
    let (status, made) = ask(address, "/api/v1/users", &zoe, Some(wanted));
    assert_eq!(status, 201, "{made}");
    // It counts at once.
    assert_eq!(sign_in(&ben, "ben", &made["password"]), 204);
    let (status, _) = ask(address, "/api/v1/users", &ben, None);
    assert_eq!(status, 403);
    let sees_it =
        |who| ask(address, "/api/v1/activity", who, None).1.to_string().contains("cairn user create ben");
    soon("the change is in the log", || sees_it(&zoe));
    assert!(!sees_it(&ben));

    let change = |old: &Value, new: &str| {
        ask(address, "/api/v1/me/password", &ben, Some(json!({"old": old, "new": new})))
    };
    assert_eq!(change(&json!("wrong"), "correct horse").0, 401);
    assert_eq!(change(&made["password"], "short").0, 422);
    assert_eq!(change(&made["password"], "correct horse").0, 204);
    // He stays signed in here, and the old password is worth nothing.
    assert_eq!(ask(address, "/api/v1/pools", &ben, None).0, 200);
    assert_eq!(sign_in(&ben, "ben", &made["password"]), 401);
    assert_eq!(sign_in(&ben, "ben", &json!("correct horse")), 204);

    let demote = |name: &str| {
        let role = json!({"roles": [{"path": "/", "role": "operator"}]});
        ask(
            address,
            &format!("/api/v1/users/{name}"),
            &[&zoe[..], &["--request", "PATCH"]].concat(),
            Some(role),
        )
    };
    let (status, problem) = demote("zoe");
    assert_eq!((status, &problem["next_step"]), (409, &json!("cairn user set zoe --role operator")));
    assert_eq!(demote("ben").0, 204);

    let wanted = json!({"name": "backup", "roles": [{"path": "/", "role": "viewer"}], "expires_s": 3600});
    let (status, token) = ask(address, "/api/v1/tokens", &zoe, Some(wanted));
    assert_eq!(status, 201, "{token}");
    let bearer = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
    assert_eq!(ask(address, "/api/v1/pools", &["--header", &bearer], None).0, 200);

    for kind in ["user", "token"] {
        let (_, shown) = ask(address, &format!("/api/v1/{kind}s"), &zoe, None);
        assert_eq!(shown, cluster.json(&[kind, "ls"]), "{kind}s");
        assert!(!shown.to_string().contains("argon2"), "{shown}");
    }
    let log = cluster.json(&["user", "log"]).to_string();
    for command in
        ["cairn user create ben --role viewer", "cairn token create backup --role viewer --expires 3600s"]
    {
        assert!(log.contains(command), "{log}");
    }
}
