use super::*;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};

/// An agent that has left `stale` in the channel. The flag says whether it has frozen.
fn guest(stale: &'static [u8], interfaces: Value) -> (Agent<DuplexStream>, Arc<AtomicBool>) {
    let ((near, far), is_frozen) = (duplex(4096), Arc::new(AtomicBool::new(false)));
    let shown = is_frozen.clone();
    tokio::spawn(async move {
        let (read, mut write) = tokio::io::split(far);
        write.write_all(stale).await.unwrap();
        let mut lines = BufReader::new(read).split(b'\n');
        while let Some(line) = lines.next_segment().await.unwrap() {
            let request = channel::decode(&line);
            let answer = match request["execute"].as_str().unwrap() {
                "guest-sync-delimited" => {
                    write.write_all(b"\xff").await.unwrap();
                    request["arguments"]["id"].clone()
                }
                "guest-fsfreeze-status" => json!(if is_frozen.load(Relaxed) { "frozen" } else { "thawed" }),
                "guest-fsfreeze-freeze" => json!(u8::from(!is_frozen.swap(true, Relaxed))),
                "guest-fsfreeze-thaw" => json!(u8::from(is_frozen.swap(false, Relaxed))),
                "guest-get-osinfo" => json!({"pretty-name": format!("\x1b[2J{}", "x".repeat(999))}),
                _ => interfaces.clone(),
            };
            write.write_all(format!("{}\n", json!({"return": answer})).as_bytes()).await.unwrap();
        }
    });
    (Agent::new(near), shown)
}

#[tokio::test]
async fn a_freeze_ends_by_its_owner_or_by_itself() {
    let ((mut agent, is_frozen), now) = (guest(b"", json!([])), Instant::now());
    agent.freeze(1).await.unwrap();
    assert!(agent.freeze(2).await.is_err() && agent.thaw(2).await.is_err());
    agent.poll(&[], now + FROZEN_MAX / 2).await;
    assert!(is_frozen.load(Relaxed));
    agent.thaw(1).await.unwrap();
    assert!(!is_frozen.load(Relaxed));

    agent.freeze(3).await.unwrap();
    agent.poll(&[], Instant::now() + FROZEN_MAX).await;
    assert!(!is_frozen.load(Relaxed) && agent.thaw(3).await.is_err());

    agent.freeze(4).await.unwrap();
    is_frozen.store(false, Relaxed);
    assert!(agent.thaw(4).await.is_err(), "the guest has rebooted");

    is_frozen.store(true, Relaxed);
    agent.poll(&[], now).await;
    assert!(!is_frozen.load(Relaxed), "it came frozen from another machine");
}

#[tokio::test]
async fn what_a_guest_says_is_bounded_and_plain() {
    let ips = |ips: &[&str]| ips.iter().map(|ip| json!({"ip-address": ip})).collect::<Vec<_>>();
    let interfaces = json!([
        7,
        {"ip-addresses": ips(&["172.17.0.1"; 99])},
        {"hardware-address": "02:02:02:02:02:02", "ip-addresses": ips(&["fd00::5", "fe80::5", "::1", "<b>", "192.0.2.5"])},
    ]);
    let (mut agent, _) = guest(b"{\"return\": \"frozen\"}\n{\"ret", interfaces);
    agent.poll(&[Net::new(Mac([2; 6]), Link::Bridge("br0".into()))], Instant::now()).await;
    let AgentReport { os, addresses } = agent.said.unwrap().report;
    assert_eq!(os.unwrap().to_string(), format!(" [2J{}", "x".repeat(60)));
    assert_eq!((json!(addresses[..3]), addresses.len()), (json!(["192.0.2.5", "fd00::5", "172.17.0.1"]), 8));
}

#[tokio::test]
async fn endless_output_is_not_read_to_its_end() {
    for byte in *b"[\n" {
        let mut channel = Channel::new(tokio::io::join(tokio::io::repeat(byte), tokio::io::sink()));
        assert!(channel.call("guest-ping", Duration::MAX).await.is_err());
    }
}
