//! Keeps the report of a guest up to date, and answers the requests of [`super::remote`].

use super::agent::{Agent, AgentReply};
use super::meter;
use super::remote::{LINE_LEN_MAX, REQUEST_TIMEOUT, Request, SOCKET};
use crate::lines::Lines;
use crate::qemu::command::GUEST_AGENT;
use crate::qemu::qmp::Qmp;
use crate::run_dir::{RunDir, Start};
use cairn_mon_api::hardware::Net;
use cairn_mon_api::load::{Counters, GuestReport};
use serde_json::json;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const QMP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Known {
    nets: Vec<Net>,
    said: Option<AgentReply>,
    available_bytes: Option<u64>,
    resident_bytes: u64,
    /// The last reading, and the traffic that the agent had counted then.
    counted: Option<(Instant, Counters, Option<[u64; 2]>)>,
    per_second: Counters,
}

pub(crate) struct Service {
    start: Start,
    run: RunDir,
    qmp: Arc<Qmp>,
    agent: Mutex<Option<Agent<UnixStream>>>,
    known: watch::Sender<Known>,
}

impl Service {
    /// Serves until the process ends.
    pub fn start(start: &Start, run: &RunDir, qmp: Arc<Qmp>) -> Arc<Service> {
        let (start, run, known) = (start.clone(), run.clone(), watch::Sender::default());
        let service = Arc::new(Service { start, run, qmp, agent: Mutex::default(), known });
        match UnixListener::bind(service.run.file(SOCKET)) {
            Ok(listener) => drop(tokio::spawn(service.clone().listen(listener))),
            Err(error) => {
                tracing::warn!(%error, "cannot listen, so the guest has no metrics and cannot be frozen")
            }
        }
        if service.start.hardware.has_guest_agent {
            tokio::spawn(service.clone().poll());
        }
        service
    }

    /// Reads the counters, if that is due. `disks` has the bytes read and written.
    pub fn measure(&self, qemu: i32, disks: [u64; 2], nets: &[Net]) {
        if self.known.borrow().counted.is_some_and(|(at, ..)| at.elapsed() < cairn_mon_api::REPORT_INTERVAL) {
            return;
        }
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let (cpu_us, resident_bytes) = meter::of_process(&read(&format!("/proc/{qemu}/stat")));
        let [net_in_bytes, net_out_bytes] = meter::of_taps(&read("/proc/net/dev"), self.start.incarnation);
        let busy_us = cpu_us / u64::from(self.start.hardware.cpus);
        let mut now =
            Counters { busy_us, read_bytes: disks[0], write_bytes: disks[1], net_in_bytes, net_out_bytes };
        self.known.send_modify(|known| {
            let inside = known.said.as_ref().map(|said| said.traffic);
            if let Some((at, before, inside_before)) = known.counted.replace((Instant::now(), now, inside)) {
                if let Some((new, old)) = inside.zip(inside_before) {
                    now.net_in_bytes = net_in_bytes.saturating_add(new[0].saturating_sub(old[0]));
                    now.net_out_bytes = net_out_bytes.saturating_add(new[1].saturating_sub(old[1]));
                }
                known.per_second = now.per_second(&before, at.elapsed());
            }
            (known.resident_bytes, known.nets) = (resident_bytes, nets.to_vec());
        });
    }

    /// The addresses that the guest agent names.
    pub fn addresses(&self) -> Vec<std::net::IpAddr> {
        self.known.borrow().said.as_ref().map(|said| said.report.addresses.clone()).unwrap_or_default()
    }

    fn report(&self) -> GuestReport {
        let (Start { vm, incarnation, hardware, .. }, known) = (&self.start, self.known.borrow());
        let memory_bytes = hardware.memory_mib << 20;
        let used = known.available_bytes.and_then(|available| memory_bytes.checked_sub(available));
        GuestReport {
            vm: vm.clone(),
            uuid: hardware.uuid,
            incarnation: *incarnation,
            per_second: known.per_second,
            memory_bytes,
            memory_used_bytes: used.unwrap_or(known.resident_bytes.min(memory_bytes)),
            agent: known.said.as_ref().map(|said| said.report.clone()),
        }
    }

    /// Commands to a port that the guest has not opened would pile up.
    async fn is_port_open(&self) -> bool {
        let devices = self.qmp.execute("query-chardev", json!({})).await.unwrap_or_default();
        let mut all = devices.as_array().into_iter().flatten();
        all.any(|device| device["label"] == GUEST_AGENT && device["frontend-open"] == true)
    }

    /// Connects at the first use: a freeze may come before the first poll.
    async fn agent(&self) -> MutexGuard<'_, Option<Agent<UnixStream>>> {
        let mut agent = self.agent.lock().await;
        if agent.is_none() {
            *agent = UnixStream::connect(self.run.file(GUEST_AGENT)).await.ok().map(Agent::new);
        }
        agent
    }

    async fn poll(self: Arc<Self>) {
        loop {
            let (available_bytes, is_open) =
                (meter::available_memory(&self.qmp).await, self.is_port_open().await);
            let (mut agent, nets) = (self.agent().await, self.known.borrow().nets.clone());
            match agent.as_mut() {
                Some(agent) if is_open => agent.poll(&nets, Instant::now()).await,
                Some(agent) => agent.said = None,
                None => {}
            }
            let said = agent.as_ref().and_then(|agent| agent.said.clone());
            drop(agent);
            self.known.send_modify(|known| (known.said, known.available_bytes) = (said, available_bytes));
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn listen(self: Arc<Self>, listener: UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(timeout(REQUEST_TIMEOUT, self.clone().serve(stream)))),
                // File descriptors may be lacking.
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        let Some(request) = Lines::new(&mut stream, LINE_LEN_MAX).next().await? else { return Ok(()) };
        let answer = self.carry_out(request).await.map(|()| self.report());
        stream.write_all(format!("{}\n", serde_json::to_string(&answer)?).as_bytes()).await
    }

    async fn carry_out(&self, request: Request) -> Result<(), String> {
        const ABSENT: &str = "no guest agent runs in it";
        match request {
            Request::Report => Ok(()),
            Request::Freeze(id) => {
                let is_open = timeout(QMP_TIMEOUT, self.is_port_open()).await.unwrap_or(false);
                self.agent().await.as_mut().filter(|_| is_open).ok_or(ABSENT)?.freeze(id).await
            }
            Request::Thaw(id) => self.agent.lock().await.as_mut().ok_or(ABSENT)?.thaw(id).await,
        }
    }
}
