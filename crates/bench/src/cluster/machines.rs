//! The machines of a cluster: CPU, disk and network figures that OSDs report.

use super::hardware::{Disk, Link};
use cairn_client::{ClientOptions, OsdProbe, ProbeError, Prober};
use cairn_types::OsdId;
use cairn_wire::probe::{LinkSpeed, OsdUsage};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use tokio::task::JoinSet;

/// Most network paths of each kind that are measured. In a large cluster they are spread evenly.
const LINKS_MAX: usize = 16;

/// Connections to all OSDs that are up.
pub struct Machines {
    prober: Prober,
    osds: Vec<OsdProbe>,
}

/// Resources used and operations done up to a moment.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// CPU time of all OSDs, in microseconds.
    pub osds_cpu_us: u64,
    /// CPU time of this process, in microseconds.
    pub client_cpu_us: u64,
    /// Operations of all clients.
    pub ops: u64,
    pub recovered_bytes: u64,
    pub recovered_objects: u64,
    /// Busy and idle ticks of the processors, per OSD's machine.
    processors: Vec<(u64, u64)>,
}

impl Usage {
    /// The difference from an earlier moment.
    pub fn since(&self, before: &Usage) -> Usage {
        let processors = self.processors.iter().zip(&before.processors);
        Usage {
            osds_cpu_us: self.osds_cpu_us.saturating_sub(before.osds_cpu_us),
            client_cpu_us: self.client_cpu_us.saturating_sub(before.client_cpu_us),
            ops: self.ops.saturating_sub(before.ops),
            recovered_bytes: self.recovered_bytes.saturating_sub(before.recovered_bytes),
            recovered_objects: self.recovered_objects.saturating_sub(before.recovered_objects),
            processors: processors
                .map(|(now, then)| (now.0.saturating_sub(then.0), now.1.saturating_sub(then.1)))
                .collect(),
        }
    }

    /// Busy share of the processors on the busiest machine, from 0 to 1.
    pub fn busy(&self) -> f64 {
        let shares = self.processors.iter().map(|(busy, idle)| *busy as f64 / (busy + idle).max(1) as f64);
        shares.fold(0.0, f64::max)
    }
}

/// The measured speeds of the network.
#[derive(Clone, Debug, Default)]
pub struct Network {
    pub to_osds: Vec<Link>,
    pub to_all_bytes_per_s: f64,
    pub between: Vec<Link>,
}

fn own_cpu_us() -> u64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// At most `most` items of a list, evenly spread.
fn spread<T: Copy>(of: &[T], most: usize) -> Vec<T> {
    let count = of.len().min(most);
    (0..count).map(|at| of[at * of.len() / count]).collect()
}

impl Machines {
    pub async fn connect(options: &ClientOptions, osds: &[OsdId]) -> Result<Machines, ProbeError> {
        let prober = Prober::connect(options).await?;
        let mut probes = Vec::with_capacity(osds.len());
        for osd in osds {
            probes.push(prober.osd(*osd).await?);
        }
        Ok(Machines { prober, osds: probes })
    }

    /// The usage up to now.
    pub async fn usage(&mut self) -> Result<Usage, ProbeError> {
        let mut sum = Usage { client_cpu_us: own_cpu_us(), ..Usage::default() };
        for osd in &mut self.osds {
            let OsdUsage { cpu_us, busy_ticks, idle_ticks, counters } = osd.usage().await?;
            sum.osds_cpu_us += cpu_us;
            sum.processors.push((busy_ticks, idle_ticks));
            sum.ops += counters.read_ops + counters.write_ops;
            sum.recovered_bytes += counters.recovered_bytes;
            sum.recovered_objects += counters.recovered_objects;
        }
        Ok(sum)
    }

    /// Measures all disks at once, as the cluster uses them, since several OSDs may share a disk. An OSD
    /// whose disk could not be measured gives an error.
    pub async fn disks(&mut self, time: Duration) -> (Vec<Disk>, Vec<ProbeError>) {
        let mut measuring = JoinSet::new();
        for mut osd in self.osds.drain(..) {
            measuring.spawn(async move { (osd.disk(time).await, osd) });
        }
        let (mut disks, mut errors) = (Vec::new(), Vec::new());
        for (speeds, osd) in measuring.join_all().await {
            match speeds {
                Ok(speeds) => match Disk::of(osd.osd(), &speeds) {
                    Some(disk) => disks.push(disk),
                    None => {
                        let why = "its store is too small to measure its disk".to_owned();
                        errors.push(ProbeError::Refused { osd: osd.osd(), why });
                    }
                },
                Err(error) => errors.push(error),
            }
            self.osds.push(osd);
        }
        self.osds.sort_by_key(OsdProbe::osd);
        disks.sort_by_key(|disk| disk.osd);
        (disks, errors)
    }

    /// Measures the paths from this process to OSDs, from each of these OSDs to the next, and from here to
    /// all at once.
    pub async fn network(&mut self, time: Duration) -> Result<Network, ProbeError> {
        let all: Vec<OsdId> = self.osds.iter().map(OsdProbe::osd).collect();
        let some = spread(&all, LINKS_MAX);
        let each = time / (2 * some.len() as u32 + 1);
        let mut network = Network::default();
        for osd in &some {
            let speed = self.prober.link(*osd, each).await?;
            network.to_osds.push(link("client".to_owned(), *osd, speed));
        }
        let together = some.iter().map(|osd| self.prober.link(*osd, each));
        for speed in futures_util::future::join_all(together).await {
            network.to_all_bytes_per_s += speed?.bytes_per_s as f64;
        }
        for from in self.osds.iter_mut().filter(|osd| some.contains(&osd.osd())) {
            let next = all.iter().position(|osd| *osd == from.osd()).map_or(0, |at| (at + 1) % all.len());
            if all[next] != from.osd() {
                let speed = from.link(all[next], each).await?;
                network.between.push(link(from.osd().to_string(), all[next], speed));
            }
        }
        Ok(network)
    }
}

fn link(from: String, to: OsdId, speed: LinkSpeed) -> Link {
    Link {
        from,
        to: to.to_string(),
        round_trip_us: speed.round_trip_us.into(),
        bytes_per_s: speed.bytes_per_s as f64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_machine_counts() {
        let usage = |processors: &[(u64, u64)]| Usage { processors: processors.to_vec(), ..Usage::default() };
        let before = usage(&[(1_000, 0), (50, 50), (0, 0)]);
        assert_eq!(usage(&[(1_010, 90), (140, 60), (0, 0)]).since(&before).busy(), 0.9);
        assert_eq!(usage(&[]).busy(), 0.0);
    }

    #[test]
    fn a_selection_is_spread_evenly() {
        assert_eq!(spread(&[1, 2, 3], 16), [1, 2, 3]);
        assert_eq!(spread(&(0..100).collect::<Vec<_>>(), 4), [0, 25, 50, 75]);
        assert!(spread::<u8>(&[], 4).is_empty());
    }
}
