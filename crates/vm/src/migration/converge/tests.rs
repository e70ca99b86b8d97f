use super::*;
use crate::migration::{OUTGOING, cancel, send::begin_at};
use crate::qemu::command::PROGRAM;
use std::process::{Child, Command};
use tokio::net::UnixListener;

/// Checks once per second for a day. Returns the downtime limits, and the error with its second.
fn follow(pass_and_bytes: impl Fn(u64) -> (u64, u64)) -> (Vec<u64>, Option<(u64, MoveError)>) {
    let (mut course, mut limits) = (Course::new(PATIENCE), Vec::new());
    for second in 0..86_400 {
        let (pass, bytes) = pass_and_bytes(second);
        match course
            .check(Duration::from_secs(second), &json!({"dirty-sync-count": pass, "transferred": bytes}))
        {
            Ok(limit) => limits.extend(limit),
            Err(error) => return (limits, Some((second, error))),
        }
    }
    (limits, None)
}

#[test]
fn the_downtime_doubles_with_each_pass_until_the_deadline() {
    let (limits, end) = follow(|second| (1 + second / 10, second));
    assert_eq!(limits, [40, 80, 160, 320, 640, 1280, 2000]);
    assert!(matches!(end, Some((170, MoveError::TooBusy(170)))), "{end:?}");
}

#[test]
fn a_first_pass_may_be_slow_but_must_not_stall() {
    assert!(matches!(follow(|second| (1, second)), (limits, None) if limits.is_empty()));
    assert!(matches!(follow(|second| (1, second.min(7))).1, Some((127, MoveError::Stalled(120)))));
}

struct Qemu(Child);

impl Drop for Qemu {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Migrates a guest that keeps changing 512 KiB, over a network of this speed. It is emulated, and treated as with KVM.
async fn migrate_busy_guest(bytes_per_s: u64, patience: Duration) -> (Qemu, Qmp, Result<(), MoveError>) {
    let dir = tempfile::tempdir().unwrap();
    // At the reset vector: inc ah; and ah, 0x7f; mov ds, ax; mov byte [bx], 1; invlpg [bx]; jmp back.
    // Without invlpg, the emulator misses repeated writes to a page.
    let code = [0xfe, 0xc4, 0x80, 0xe4, 0x7f, 0x8e, 0xd8, 0xc6, 0x07, 1, 0x0f, 0x01, 0x3f, 0xeb, 0xf1, 0];
    std::fs::write(dir.path().join("bios"), [&[0; 0xfff0][..], &code].concat()).unwrap();
    let sink = UnixListener::bind(dir.path().join(OUTGOING)).unwrap();
    tokio::spawn(async move { tokio::io::copy(&mut sink.accept().await?.0, &mut tokio::io::sink()).await });
    let arguments = "-accel tcg -m 2 -nodefaults -display none -bios ./bios -qmp unix:qmp,server=on,wait=off";
    let mut qemu = Qemu(Command::new(PROGRAM).args(arguments.split(' ')).current_dir(&dir).spawn().unwrap());
    let (qmp, _events) = loop {
        assert!(qemu.0.try_wait().unwrap().is_none());
        sleep(CHECK_INTERVAL).await;
        if let Ok(connected) = Qmp::connect(&dir.path().join("qmp")).await {
            break connected;
        }
    };
    let last_page = || qmp.execute("human-monitor-command", json!({"command-line": "xp /1xb 0"}));
    while !last_page().await.unwrap().to_string().contains("0x01") {
        sleep(CHECK_INTERVAL).await;
    }
    begin_at(&qmp, Accelerator::Kvm, bytes_per_s).await.unwrap();
    let outcome = converge(&qmp, Accelerator::Kvm, patience, drop).await;
    (qemu, qmp, outcome)
}

async fn query(qmp: &Qmp, what: &str) -> Value {
    qmp.execute(&format!("query-{what}"), json!({})).await.unwrap()
}

// Needs: guests
#[tokio::test]
async fn qemu_hands_a_busy_guest_over_with_a_higher_limit() {
    let (_qemu, qmp, outcome) = migrate_busy_guest(512 << 10, PATIENCE).await;
    outcome.unwrap();
    assert_eq!(query(&qmp, "migrate").await["status"], "pre-switchover");
    assert!(query(&qmp, "migrate-parameters").await["downtime-limit"].as_u64() > Some(DOWNTIME_MIN_MS));
}

// Needs: guests
#[tokio::test]
async fn qemu_runs_a_guest_unthrottled_after_the_deadline() {
    let (_qemu, qmp, outcome) = migrate_busy_guest(200 << 10, Duration::from_secs(5)).await;
    assert!(matches!(outcome, Err(MoveError::TooBusy(_))), "{outcome:?}");
    assert!(query(&qmp, "migrate").await["cpu-throttle-percentage"].is_u64());
    cancel(&qmp).await.unwrap();
    assert_eq!(query(&qmp, "migrate").await, json!({"status": "cancelled"}));
    assert_eq!(query(&qmp, "status").await["status"], "running");
}
