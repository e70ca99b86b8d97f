//! An agent and the processes of VMs talk over real sockets. The process of a VM is a part of this test, or a
//! script that does nothing.

use super::*;
use crate::run_dir::{RunDir, Start, boot_id};
use cairn_conf::Layout;
use cairn_ha::agent::Event;
use cairn_ha::{End, Incarnation, VmName};
use cairn_mon_api::Hardware;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use tokio::time::timeout;

const SEVEN: Incarnation = Incarnation(7);

fn layout(dir: &tempfile::TempDir) -> Layout {
    let layout = Layout::new(dir.path());
    std::fs::create_dir(layout.log_dir()).unwrap();
    layout
}

fn start() -> Start {
    let vm: VmName = "web".parse().unwrap();
    Start {
        vm,
        incarnation: SEVEN,
        hardware: Hardware::new(1),
        boot: boot_id().unwrap(),
        hides_arch_capabilities: false,
    }
}

async fn next(events: &mut tokio::sync::mpsc::UnboundedReceiver<Event>) -> Event {
    timeout(Duration::from_secs(10), events.recv()).await.expect("an event in time").unwrap()
}

#[tokio::test]
async fn a_new_agent_finds_a_running_vm_and_learns_how_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let layout = layout(&dir);
    let run = RunDir::new(&RunDir::parent(&layout), SEVEN);
    let alive = run.create(&start()).unwrap();
    run.set_guest(Guest::Running).unwrap();
    let mut host = Host::listen(&run).unwrap();
    host.report(Guest::Running);

    let (mut processes, found, mut events) = Processes::open(&layout).unwrap();
    assert_eq!(found, [(SEVEN, Guest::Running)].into());
    assert_eq!(next(&mut events).await, Event::Guest { incarnation: SEVEN, guest: Guest::Running });
    processes.tell(SEVEN, Order::Keep, Steady(5));
    let asked = host.next().await;
    assert_eq!(asked.request, Request::Order { order: Order::Keep, until: Steady(5) });
    asked.answer.send(Ok(())).unwrap();
    assert_eq!(next(&mut events).await, Event::Handled { incarnation: SEVEN });
    assert_eq!(next(&mut events).await, Event::Status { incarnation: SEVEN, status: Status::default() });
    let status = Status { halt: Some(cairn_ha::Halt::Paused), ..Status::default() };
    host.report_status(status.clone());
    assert_eq!(next(&mut events).await, Event::Status { incarnation: SEVEN, status });

    let reset = tokio::spawn(processes.act(&"web".parse().unwrap(), Action::Reset));
    let asked = host.next().await;
    assert_eq!(asked.request, Request::Act(Action::Reset));
    asked.answer.send(Err("no such button".to_owned())).unwrap();
    assert_eq!(reset.await.unwrap().unwrap_err().to_string(), "no such button");
    assert!(processes.act(&"db".parse().unwrap(), Action::Reset).await.is_err(), "another VM");

    run.set_guest(Guest::Ended(End::ShutDown)).unwrap();
    drop(alive);
    let ended = Guest::Ended(End::ShutDown);
    assert_eq!(next(&mut events).await, Event::Guest { incarnation: SEVEN, guest: ended });
    // The next agent learns the same, until the monitors know.
    assert_eq!(Processes::open(&layout).unwrap().1, [(SEVEN, ended)].into());
    processes.forget_unless(|asked_for| asked_for == SEVEN).unwrap();
    assert_eq!(run.guest(false), ended);
    processes.forget_unless(|_| false).unwrap();
    assert!(!run.path().exists());
}

#[tokio::test]
async fn a_halted_guest_stays_halted_when_its_process_fails() {
    let dir = tempfile::tempdir().unwrap();
    let layout = layout(&dir);
    let run = RunDir::new(&RunDir::parent(&layout), SEVEN);
    let (alive, halt) = (run.create(&start()).unwrap(), Some(cairn_ha::Halt::Panicked));
    let mut host = Host::listen(&run).unwrap();
    host.report_status(Status { halt, ..Status::default() });
    let (processes, _, mut events) = Processes::open(&layout).unwrap();
    processes.tell(SEVEN, Order::Keep, Steady(5));
    host.next().await.answer.send(Ok(())).unwrap();
    while !matches!(next(&mut events).await, Event::Status { .. }) {}
    drop(alive);
    let Event::Status { status, .. } = next(&mut events).await else { panic!("the cause comes first") };
    assert_eq!((status.halt, status.error.is_some()), (halt, true));
}

#[tokio::test]
async fn a_process_that_hangs_is_killed_with_its_children() {
    let dir = tempfile::tempdir().unwrap();
    let layout = layout(&dir);
    let program = dir.path().join("program");
    std::fs::write(&program, "#!/bin/sh\nsleep 60 &\nwait\n").unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    let (processes, _, mut events) = Processes::open(&layout).unwrap();
    let mut processes = processes.with_program(program);
    let Start { vm, incarnation, hardware, .. } = start();
    processes.spawn(&vm, incarnation, &hardware).unwrap();
    let run = RunDir::new(&RunDir::parent(&layout), SEVEN);
    assert!(run.is_alive().unwrap());
    // In the agent's session, a frozen guest would get a SIGHUP when the agent ends.
    let pid =
        rustix::process::Pid::from_raw(std::fs::read_to_string(run.file("pid")).unwrap().parse().unwrap());
    assert_eq!(rustix::process::getsid(pid).ok(), pid);
    processes.kill(SEVEN).unwrap();
    let Event::Status { status, .. } = next(&mut events).await else { panic!("the cause comes first") };
    assert!(status.error.unwrap().to_string().starts_with("the VM's process was killed"));
    let guest = Guest::Ended(End::Failed);
    assert_eq!(next(&mut events).await, Event::Guest { incarnation: SEVEN, guest });
    assert!(!run.is_alive().unwrap());
}

#[tokio::test]
async fn runs_before_a_restart_of_the_machine_are_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let layout = layout(&dir);
    let run = RunDir::new(&RunDir::parent(&layout), SEVEN);
    drop(run.create(&Start { boot: "another".to_owned(), ..start() }).unwrap());
    assert!(Processes::open(&layout).unwrap().1.is_empty());
    assert!(!run.path().exists());
}

#[test]
fn every_level_has_its_recorded_layout() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    cairn_core::kit::Schema::compare(&folder, "documents", |schema| {
        schema.add::<Start>("start.json");
        schema.add::<Guest>("guest.json");
        schema.add::<Request>("request");
        schema.add::<Message>("message");
        schema.add::<crate::migration::Message>("message of a migration");
    });
}

#[tokio::test]
async fn a_running_vm_is_kept_whatever_its_files_say() {
    let other_hardware = format!(r#"{{"vm":"web","hardware":{{"gpus":1}},"boot":"{}"}}"#, boot_id().unwrap());
    for text in [other_hardware.as_str(), "", "[]"] {
        let dir = tempfile::tempdir().unwrap();
        let layout = layout(&dir);
        let run = RunDir::new(&RunDir::parent(&layout), SEVEN);
        let _alive = run.create(&start()).unwrap();
        run.set_guest(Guest::Running).unwrap();
        std::fs::write(run.file("start.json"), text).unwrap();
        let mut host = Host::listen(&run).unwrap();

        let (processes, found, _events) = Processes::open(&layout).unwrap();
        assert_eq!(found, [(SEVEN, Guest::Running)].into(), "{text}");
        processes.tell(SEVEN, Order::Keep, Steady(5));
        assert_eq!(host.next().await.request, Request::Order { order: Order::Keep, until: Steady(5) });
    }
}

#[tokio::test]
async fn an_unknown_request_fails_and_the_lease_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let run = RunDir::new(dir.path(), SEVEN);
    let _alive = run.create(&start()).unwrap();
    let mut host = Host::listen(&run).unwrap();
    let (read, mut write) = tokio::net::UnixStream::connect(run.file(SOCKET)).await.unwrap().into_split();
    let mut lines = lines(read);
    assert_eq!(lines.next().await.unwrap(), Some(Message::Guest(Guest::Starting)));
    send(&mut write, &serde_json::json!({"Act": "Levitate"})).await.unwrap();
    assert!(
        matches!(lines.next().await.unwrap(), Some(Message::Failed(why)) if why.contains("another version"))
    );
    let order = Request::Order { order: Order::Keep, until: Steady(5) };
    send(&mut write, &order).await.unwrap();
    let asked = host.next().await;
    assert_eq!(asked.request, order);
    asked.answer.send(Ok(())).unwrap();
    assert_eq!(lines.next().await.unwrap(), Some(Message::Done));
    // That order has not asked for the status.
    host.report(Guest::Running);
    assert_eq!(lines.next().await.unwrap(), Some(Message::Guest(Guest::Running)));
}

#[test]
fn an_older_process_shuts_down_without_the_timeout() {
    let (order, until) = (Order::ShutDownWithin(9), Steady(5));
    assert_eq!(known(encode_order(order, until)), Some(Request::Order { order: Order::ShutDown, until }));
    assert_eq!(decode_request(encode_order(order, until)), Some((Request::Order { order, until }, true)));
}

#[tokio::test]
async fn an_unknown_message_does_not_end_the_connection() {
    let dir = tempfile::tempdir().unwrap();
    let layout = layout(&dir);
    let run = RunDir::new(&RunDir::parent(&layout), SEVEN);
    let _alive = run.create(&start()).unwrap();
    let listener = tokio::net::UnixListener::bind(run.file(SOCKET)).unwrap();
    let (_processes, _, mut events) = Processes::open(&layout).unwrap();
    let (_read, mut write) = listener.accept().await.unwrap().0.into_split();
    send(&mut write, &serde_json::json!({"Temperature": 40})).await.unwrap();
    send(&mut write, &Message::Guest(Guest::Running)).await.unwrap();
    assert_eq!(next(&mut events).await, Event::Guest { incarnation: SEVEN, guest: Guest::Running });
}
