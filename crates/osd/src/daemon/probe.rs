//! Measurements of the OSD's machine for clients that request them (`docs/benchmarks.md`). The core is not
//! involved.

use super::driver::Shared;
use super::listener::{PeerHandler, Who};
use cairn_mon_api::{Query, Reading};
use cairn_net::{Connection, Expect, answer_echo};
use cairn_store::{RawSpeed, Store};
use cairn_types::{EntityName, OsdId};
use cairn_wire::probe::{DiskSpeed, LinkSpeed, OsdUsage, PROBE_MS_MAX, Probe, ProbeReply};
use cairn_wire::{Frame, Lane, Message, Payload};
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// State for measurements.
#[derive(Debug)]
pub struct Probes {
    store: Store,
    /// Admits one measurement at a time: two would distort each other.
    turn: Semaphore,
}

impl Probes {
    pub fn new(store: Store) -> Probes {
        Probes { store, turn: Semaphore::new(1) }
    }

    /// Admits other work that slows operations down. Returns `None` while there is some.
    pub fn try_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turn.try_acquire().ok()
    }
}

/// Answers echo requests of any peer and probes of operators. Returns every other frame.
pub fn answer(handler: &PeerHandler, connection: &Connection, lane: Lane, frame: Frame) -> Option<Frame> {
    let frame = answer_echo(connection, lane, frame)?;
    let Who::Client(sender) = &handler.who else { return Some(frame) };
    if frame.kind() != Probe::KIND {
        return Some(frame);
    }
    if !handler.shared.map().is_some_and(|map| sender.is_operator(&map)) {
        let why = format!("{} may not measure: only an operator may", sender.entity);
        reply(connection, &ProbeReply::Refused { why });
        return None;
    }
    match frame.message::<Probe>() {
        Ok(Probe::Usage) => {
            let (busy_ticks, idle_ticks) = processors();
            let counters = handler.shared.counters();
            reply(
                connection,
                &ProbeReply::Usage(OsdUsage { cpu_us: cpu_us(), busy_ticks, idle_ticks, counters }),
            );
        }
        Ok(Probe::SlowOps(since)) => {
            reply(connection, &ProbeReply::SlowOps(handler.shared.slow_ops(since).into()))
        }
        Ok(probe) => {
            tokio::spawn(take_turn(handler.shared.clone(), connection.clone(), probe));
        }
        Err(error) => {
            tracing::warn!(peer = %connection.peer().name, %error, "the connection is ended");
            connection.abort();
        }
    }
    None
}

async fn take_turn(shared: Arc<Shared>, connection: Connection, probe: Probe) {
    let measured = match shared.probes.turn.try_acquire() {
        Ok(_turn) => measure(&shared, &connection, probe).await,
        Err(_) => Err("another measurement is under way".to_owned()),
    };
    reply(&connection, &measured.unwrap_or_else(|why| ProbeReply::Refused { why }));
}

fn reply(connection: &Connection, reply: &ProbeReply) {
    // A client that does not receive the reply to its only request has gone.
    let _ = Frame::new(reply, Payload::none()).map(|frame| connection.try_send(Lane::Control, frame));
}

fn cpu_us() -> u64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Busy and idle ticks of all processors together; zeros if the kernel does not report them.
fn processors() -> (u64, u64) {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    ticks(stat.lines().next().unwrap_or_default())
}

/// Busy and idle ticks from a line `cpu user nice system idle iowait irq softirq steal …` (proc(5)). Later
/// fields are already included in user and nice.
fn ticks(line: &str) -> (u64, u64) {
    let fields = line.split_whitespace().skip(1).take(8).map_while(|field| field.parse().ok());
    fields.enumerate().fold((0, 0), |(busy, idle), (at, ticks): (usize, u64)| match at {
        3 | 4 => (busy, idle + ticks),
        _ => (busy + ticks, idle),
    })
}

fn time(for_ms: u32) -> Duration {
    Duration::from_millis(for_ms.min(PROBE_MS_MAX).into())
}

async fn measure(shared: &Shared, connection: &Connection, probe: Probe) -> Result<ProbeReply, String> {
    match probe {
        Probe::Usage | Probe::SlowOps(_) => Err("it is answered at once".to_owned()),
        Probe::Disk { for_ms } => {
            let (store, asker) = (shared.probes.store.clone(), connection.clone());
            let is_wanted = move || asker.close_reason().is_none();
            let measured =
                tokio::task::spawn_blocking(move || store.measure_device(time(for_ms), is_wanted)).await;
            let speeds = measured.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
            Ok(ProbeReply::Disk(speeds.into_iter().map(disk_speed).collect()))
        }
        Probe::Link { to, for_ms } => link_speed(shared, to, time(for_ms)).await.map(ProbeReply::Link),
    }
}

fn disk_speed(speed: RawSpeed) -> DiskSpeed {
    DiskSpeed {
        is_write: speed.is_write,
        block_len: speed.block_bytes as u32,
        depth: speed.depth as u32,
        ops: speed.ops,
        elapsed_us: speed.elapsed.as_micros() as u64,
    }
}

/// Measures the speed of the cluster network to another OSD. The monitors provide the address, not the
/// client.
async fn link_speed(shared: &Shared, to: OsdId, time: Duration) -> Result<LinkSpeed, String> {
    let map = match shared.mon.read(Query::OsdMap(None)).await {
        Ok(Reading::OsdMap(map)) => map,
        Ok(_) => return Err("the monitors gave another answer than the OSD map".to_owned()),
        Err(error) => return Err(error.to_string()),
    };
    let info = map.osds.get(&to).filter(|info| info.up && to != shared.whoami);
    let addr = info.and_then(|info| info.cluster).ok_or_else(|| format!("{to} is not up"))?;
    let measured = shared.cluster.measure(addr.socket, &Expect::Entity(EntityName::from(to)), time).await;
    measured.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_that_wait_for_a_disk_are_idle() {
        assert_eq!(ticks("cpu  100 1 50 1000 30 2 3 4 99 0"), (160, 1_030));
        assert_eq!(ticks(""), (0, 0));
        assert!(processors().0 > 0);
    }
}
