//! Notices of a cluster that fails, at a real mail server and a real web server.

use crate::harness::sinks::{HOST, Sink, Tls};
use crate::harness::{Cluster, SOON, soon};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Secrets that nobody may see again: a password, a token, and a part of an address.
const SECRETS: [&str; 3] = ["hunter2", "open-sesame", "hidden-path"];

/// What a notice says when the only OSD is stopped.
const FAILURE: &str = "HEALTH_ERR PG_AVAILABILITY";

/// The next message with this text. Others may come before it.
#[track_caller]
fn next(sink: &Sink, text: &str) -> String {
    loop {
        let message = sink.inbox.recv_timeout(SOON).unwrap();
        if message.contains(text) {
            return message;
        }
    }
}

#[test]
fn a_failure_is_told_by_mail_and_webhook_also_by_the_next_mgr() {
    let tls = Arc::new(Tls::new());
    let (mails, web) = (Sink::mail(tls.clone()), Sink::web(tls.clone()));
    let cluster = Cluster::new();
    let [trusted, password, wrong, token] =
        ["trusted.pem", "password", "wrong", "token"].map(|name| cluster.path(name));
    std::fs::write(&trusted, &tls.pem).unwrap();
    std::fs::write(&password, SECRETS[0]).unwrap();
    std::fs::write(&wrong, "hunter3").unwrap();
    std::fs::write(&token, SECRETS[1]).unwrap();
    let up = ["up", "--detach", "--osds", "1", "--osd-size", "1GiB"];
    let output = cluster.command(&up).env("SSL_CERT_FILE", &trusted).output().unwrap();
    cluster.wait_until_clean(SOON);

    let port = mails.port.to_string();
    let server = ["--to", "ops@example.com", "--server", HOST, "--port", &port, "--user", "ops"];
    for (name, file) in [("ops", &password), ("wrong", &wrong)] {
        let login = ["--password-file", file.to_str().unwrap()];
        cluster.ok(&[&["notify", "add", "mail", name][..], &server, &login].concat());
    }
    let url = format!("https://{HOST}:{}/{}", web.port, SECRETS[2]);
    cluster.ok(&["notify", "add", "webhook", "chat", &url, "--token-file", token.to_str().unwrap()]);

    cluster.refused(&["notify", "test", "wrong"], "535");
    cluster.ok(&["notify", "rm", "wrong"]);
    cluster.ok(&["notify", "test", "ops"]);
    cluster.ok(&["notify", "test", "chat"]);
    let mail = next(&mails, "This is a test");
    assert!(mail.contains("To: ops@example.com"), "{mail}");
    let request = next(&web, "This is a test");
    assert!(request.starts_with(&format!("POST /{} HTTP/1.1\r\n", SECRETS[2])), "{request}");
    assert!(request.contains(&format!("authorization: Bearer {}\r\n", SECRETS[1])), "{request}");

    let more = ["--to", "left@example.com", "--password-file", password.to_str().unwrap()];
    cluster.ok(&[&["notify", "add", "mail", "two"][..], &server, &more].concat());
    cluster.run(&["notify", "test", "two"]);
    next(&mails, "left@example.com");
    soon("the recipient is named", || cluster.ok(&["notify", "ls"]).contains("left@example.com is rejected"));
    cluster.ok(&["notify", "rm", "two"]);

    cluster.ok(&["notify", "add", "webhook", "phone", &url, "--payload", "ntfy"]);
    cluster.ok(&["notify", "test", "phone"]);
    next(&web, "title: cairn: This is a test");
    cluster.ok(&["notify", "rm", "phone"]);

    web.is_broken.store(true, Ordering::Relaxed);
    cluster.ok(&["dev", "stop", "osd.0"]);
    next(&mails, FAILURE);
    let target = |name: &str| {
        let targets = cluster.json(&["notify", "ls"]);
        targets.as_array().unwrap().iter().find(|target| target["name"] == name).unwrap().clone()
    };
    soon("the web server is known to fail", || target("chat")["failure"]["why"].is_string());
    soon("the mail is known to be sent", || target("ops")["waiting"] == 0);

    // The next mgr sends what is missing, and nothing else.
    let active = cluster.status().unwrap()["mgr"]["active"].as_str().unwrap().to_owned();
    cluster.ok(&["dev", "kill", &format!("mgr.{active}")]);
    web.is_broken.store(false, Ordering::Relaxed);
    let request = next(&web, FAILURE);
    let document: Value = serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap();
    let events = document["events"].as_array().unwrap();
    assert!(events.iter().any(|event| event["code"] == "PG_AVAILABILITY"), "{document}");
    assert!(mails.inbox.try_iter().all(|mail| !mail.contains(FAILURE)), "the mail came twice");

    let metrics = cluster.metrics().unwrap();
    assert!(metrics.contains("cairn_health_detail{name=\"PG_AVAILABILITY\""), "{metrics}");
    let mut seen =
        cluster.ok(&["notify", "ls", "--format", "json"]) + &String::from_utf8_lossy(&output.stderr);
    for log in std::fs::read_dir(cluster.path(".cairn/log")).unwrap() {
        seen += &std::fs::read_to_string(log.unwrap().path()).unwrap();
    }
    for secret in SECRETS {
        assert!(!seen.contains(secret), "{secret} is shown");
    }
}

#[test]
#[ignore = "waits for more than a minute"]
fn a_standby_mgr_reports_the_loss_of_the_quorum_after_its_restart_and_then_the_return() {
    use std::os::unix::fs::PermissionsExt;

    let tls = Arc::new(Tls::new());
    let web = Sink::web(tls.clone());
    let cluster = Cluster::new();
    std::fs::write(cluster.path("trusted.pem"), &tls.pem).unwrap();
    cluster.run(&["up", "--detach", "--osds", "1", "--osd-size", "1GiB"]);
    let status = cluster.wait_until_clean(SOON);
    let (own, others) =
        if status["mgr"]["active"] == "a" { ("mgr.b", ["a", "c"]) } else { ("mgr.a", ["b", "c"]) };
    cluster.ok(&["notify", "add", "webhook", "chat", &format!("https://{HOST}:{}/", web.port)]);
    let kept = cluster.path(&format!(".cairn/{own}/notices.json"));
    soon("the standby knows the target", || kept.exists());
    assert_eq!(kept.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    for kind in ["mon", "mgr"] {
        for other in others {
            cluster.ok(&["dev", "kill", &format!("{kind}.{other}")]);
        }
    }
    let restart = || {
        cluster.ok(&["dev", "kill", own]);
        let mut start = cluster.command(&["dev", "start", own]);
        assert!(start.env("SSL_CERT_FILE", cluster.path("trusted.pem")).status().unwrap().success());
    };
    restart();
    next(&web, &format!("No quorum: the monitors have not answered {own}"));
    restart();
    cluster.ok(&["dev", "start", &format!("mon.{}", others[0])]);
    next(&web, "The quorum is back");
}
