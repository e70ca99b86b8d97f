//! Tests of the texts and their forms. `tests/cluster/notices.rs` sends them to real servers.

use super::text::{json, subject, text};
use super::{Delivered, mail, webhook};
use crate::core::notices::Message;
use cairn_ha::Incarnation;
use cairn_mon_api::notices::{Address, Encryption, Level, NoticeEvent, Payload, Secret};
use cairn_types::{Fsid, HealthCode, Severity, Timestamp};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::time::Duration;

fn message(events: Vec<NoticeEvent>) -> Message {
    Message {
        target: "ops".to_owned(),
        address: Address::Webhook {
            url: Secret("https://ops/hunter2".to_owned()),
            token: None,
            payload: None,
        },
        id: 7,
        lost: 0,
        events: events.into_iter().map(|event| (7, Timestamp(60_000), event)).collect(),
    }
}

fn failover() -> NoticeEvent {
    NoticeEvent::Failover {
        vm: "web".parse().unwrap(),
        incarnation: Incarnation(4),
        node: "n2".parse().unwrap(),
        took_ms: 4_500,
        timeline: vec![
            (Timestamp(10_000), "lost contact with n1".to_owned()),
            (Timestamp(14_500), "it runs".to_owned()),
        ],
    }
}

#[test]
fn a_message_says_what_happened_and_what_to_do() {
    let alone = message(vec![failover()]);
    assert_eq!(subject(&alone), "VM web failed, and runs again on n2 after 4.5 s");
    let down = NoticeEvent::Health {
        code: HealthCode::NodeDown,
        level: Some(Level { severity: Severity::Warning, count: 1 }),
        summary: "n1 does not answer".to_owned(),
        next_step: "switch it on".to_owned(),
    };
    let resolved = NoticeEvent::Health {
        code: HealthCode::OsdFull,
        level: None,
        summary: String::new(),
        next_step: String::new(),
    };
    let message = message(vec![down, resolved, failover()]);
    assert_eq!(subject(&message), "1 problem, 1 VM failed and runs again, 1 problem is resolved");
    let fsid = Fsid([1; 16]);
    assert_eq!(
        text(fsid, &message),
        "1970-01-01T00:01:00.000Z  HEALTH_WARN NODE_DOWN: n1 does not answer
    Next: switch it on

1970-01-01T00:01:00.000Z  OSD_FULL is resolved

1970-01-01T00:01:00.000Z  VM web failed, and runs again on n2 after 4.5 s
       0.000 s  lost contact with n1
       4.500 s  it runs

Notice 7 of cluster 01010101-0101-0101-0101-010101010101. `cairn health` shows how it is now.
"
    );
    let document = json(fsid, &message);
    assert_eq!(document["events"][0]["severity"], "HEALTH_WARN");
    assert!(document["events"][1]["severity"].is_null());
    assert_eq!(document["events"][2]["timeline"][1]["after_ms"], 4_500);
    assert!(!document.to_string().contains("hunter2"));
}

#[test]
fn services_are_recognized_by_their_url() {
    for (url, payload) in [
        ("hooks.slack.com/services/T/B/x", Payload::Slack),
        ("hooks.slack.com/triggers/T/1/x", Payload::Json),
        ("Discord.com/api/webhooks/1/x?wait=true", Payload::Discord),
        ("discord.com/api/webhooks/1/x/slack", Payload::Slack),
        ("notdiscord.com/discord.com", Payload::Json),
        ("prod-1.westus.logic.azure.com:443/workflows/x", Payload::Teams),
        ("a.b.environment.api.powerplatform.com/powerautomate/x", Payload::Teams),
        ("ann:secret@ntfy.sh/topic", Payload::Ntfy),
        ("ntfy.sh/topic?tpl=yes", Payload::Json),
    ] {
        assert_eq!(webhook::detect(&format!("https://{url}").parse().unwrap()), payload, "{url}");
    }
}

#[test]
fn each_service_gets_its_form_within_its_limits() {
    let event = NoticeEvent::Health {
        code: HealthCode::VmDown,
        level: Some(Level { severity: Severity::Error, count: 1 }),
        summary: "<!channel> & @everyone ````` gr\u{fc}n\n".to_owned(),
        next_step: "\u{1f511}".repeat(9),
    };
    for count in [1, 256] {
        let request = |payload| {
            let address = Address::Webhook {
                url: Secret("https://ops".to_owned()),
                token: None,
                payload: Some(payload),
            };
            webhook::request(Fsid([1; 16]), &Message { address, ..message(vec![event.clone(); count]) })
                .unwrap()
        };
        let document = |payload| serde_json::from_slice::<Value>(request(payload).body()).unwrap();

        let slack = document(Payload::Slack)["text"].to_string();
        assert!(slack.contains("&lt;!channel&gt; &amp; ") && slack.len() < 40_000, "{slack}");

        let discord = document(Payload::Discord);
        let content = discord["content"].as_str().unwrap();
        assert!(content.encode_utf16().count() <= 2_000 && content.contains("of cluster 0101"), "{content}");
        assert_eq!(content.matches("```").count(), 2, "{content}");
        assert_eq!(discord["allowed_mentions"].to_string(), r#"{"parse":[]}"#);

        let teams = document(Payload::Teams);
        let card = &teams["attachments"][0];
        assert!(
            teams["type"] == "message" && card["contentType"] == "application/vnd.microsoft.card.adaptive"
        );
        assert!(card["content"]["body"][0]["inlines"][0]["text"].as_str().unwrap().contains("VM_DOWN"));
        assert!(card.to_string().len() < 20_000);

        let ntfy = request(Payload::Ntfy);
        assert!(ntfy.body().len() < 4_096 && ntfy.body().starts_with(b"1970"));
        assert!(
            ntfy.headers()["title"].as_bytes().starts_with(b"cairn: ")
                && ntfy.headers()["priority"] == "high"
        );
    }
}

/// A strict mail server. It rejects `left`, and defers `new` once. Returns its port and the recipients of each mail.
fn mail_server() -> (u16, std::sync::mpsc::Receiver<Vec<String>>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, (sender, mails)) = (listener.local_addr().unwrap().port(), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        for (n, stream) in listener.incoming().flatten().enumerate() {
            let say = |reply: &str| (&stream).write_all(format!("{reply}\r\n").as_bytes()).unwrap();
            let (mut lines, mut to) = (BufReader::new(&stream).lines().map_while(Result::ok), Vec::new());
            say("220 hello");
            while let Some(line) = lines.next() {
                match &line[..4] {
                    "EHLO" if !line.contains('.') => say("504 need fully-qualified hostname"),
                    "RCPT" if line.contains("left@") => say("550 user unknown"),
                    "RCPT" if line.contains("new@") && n == 0 => say("450 greylisted"),
                    "DATA" => {
                        say("354 go ahead");
                        lines.find(|line| line == ".").unwrap();
                        sender.send(to.clone()).unwrap();
                        say("250 accepted");
                    }
                    _ => {
                        to.extend(line.strip_prefix("RCPT TO:").map(str::to_owned));
                        say("250 ok");
                    }
                }
            }
        }
    });
    (port, mails)
}

#[tokio::test]
async fn a_bad_recipient_blocks_no_other() {
    let (port, mails) = mail_server();
    let send = async |to: &[&str]| {
        let address = Address::Mail {
            to: to.iter().map(|name| format!("{name}@example.org")).collect(),
            from: "cairn@example.org".to_owned(),
            server: "127.0.0.1".to_owned(),
            port,
            encryption: Encryption::None,
            login: None,
        };
        mail::send(Fsid([1; 16]), &Message { address, ..message(vec![failover()]) }, [Duration::ZERO; 2])
            .await
    };
    let Delivered::Partly(why) = send(&["left", "a b<", "new", "ops"]).await.unwrap() else { panic!() };
    assert!(why.contains("invalid address a b<") && why.contains("left@example.org is rejected"), "{why}");
    assert_eq!(mails.recv().unwrap(), ["<ops@example.org>"]);
    assert_eq!(mails.recv().unwrap(), ["<new@example.org>"]);
    assert!(send(&["left"]).await.unwrap_err().contains("user unknown"));
    assert_eq!(send(&["ops", "new"]).await, Ok(Delivered::Fully));
}
