//! Figures over time: what the cluster, its machines, OSDs and pools did in the last hour, day, month and year.
//!
//! | what | module |
//! |---|---|
//! | the points of one series in one resolution | `ring` |
//! | which figures are recorded | `samples` |
//! | the file that keeps them while the mgr is restarted | `file` |

mod file;
mod ring;
mod samples;

pub use file::FileError;
pub use ring::{Point, Resolution, Ring};
pub use samples::{Sample, io_samples, load_samples, samples};

use cairn_types::Timestamp;
use std::collections::BTreeMap;

/// Time between two samples.
pub const STEP_S: u64 = 2;

/// How long figures are kept, and how exactly. A series takes 49 KB.
pub const RESOLUTIONS: [Resolution; 4] = [
    Resolution { name: "hour", step_s: STEP_S, points: 1800 },
    Resolution { name: "day", step_s: 60, points: 1440 },
    Resolution { name: "month", step_s: 1800, points: 1440 },
    Resolution { name: "year", step_s: 21_600, points: 1460 },
];

/// Maximum number of series: 39 MB. Three machines with four OSDs each and five pools have about 50.
pub const SERIES_MAX: usize = 800;

/// The resolutions for the load of VMs and machines: only the points that are shown. A series takes 11 KB.
const LOAD_RESOLUTIONS: [Resolution; 4] = [
    Resolution { name: "hour", step_s: 10, points: 360 },
    Resolution { name: "day", step_s: 240, points: 360 },
    Resolution { name: "month", step_s: 7200, points: 360 },
    Resolution { name: "year", step_s: 108_000, points: 292 },
];

/// Maximum number of such series: 66 MB, for 1,000 VMs and machines.
const LOAD_SERIES_MAX: usize = 6000;

/// The same for the I/O of pools and images: 26 MB, for 400 of them.
const IO_SERIES_MAX: usize = 2400;

/// A series that has no news for this time makes room for a new one, in seconds.
const SILENT_S: u64 = 3600;

/// Points that are sent at once at most: more than a screen can show. The steps of all resolutions have divisors for it.
const POINTS_MAX: usize = 360;

/// Name of a series: a part of the cluster, such as `osd.3`, and a figure, such as `used_bytes`.
pub type Name = (String, String);

/// All series.
pub struct Figures {
    resolutions: [Resolution; 4],
    series_max: usize,
    series: BTreeMap<Name, [Ring; RESOLUTIONS.len()]>,
}

/// Some series over the same time.
#[derive(PartialEq, Debug)]
pub struct Period {
    /// Length of an interval in seconds.
    pub step_s: u64,
    /// Begin of the last interval, which is not over yet.
    pub end: Timestamp,
    /// The points by the name of the figure.
    pub series: BTreeMap<String, Vec<Point>>,
}

impl Default for Figures {
    fn default() -> Self {
        Figures { resolutions: RESOLUTIONS, series_max: SERIES_MAX, series: BTreeMap::new() }
    }
}

impl Figures {
    /// For the load of VMs and machines: more series, with fewer points.
    pub fn for_loads() -> Self {
        Figures { resolutions: LOAD_RESOLUTIONS, series_max: LOAD_SERIES_MAX, series: BTreeMap::new() }
    }

    /// For the I/O of pools and images. The images that are among the busiest change, so they must not use up the room
    /// of others.
    pub fn for_io() -> Self {
        Figures { series_max: IO_SERIES_MAX, ..Figures::for_loads() }
    }

    /// Adds samples of this moment.
    pub fn record(&mut self, now: Timestamp, samples: Vec<Sample>) {
        let time_s = now.0 / 1000;
        // The search for room reads all series, so it fails only once.
        let mut is_full = false;
        for Sample { of, what, value } in samples {
            let name = (of, what.to_owned());
            if !self.series.contains_key(&name) && (is_full || !self.has_room(time_s)) {
                is_full = true;
                continue;
            }
            let rings = self.series.entry(name).or_insert_with(|| self.resolutions.map(Ring::new));
            rings.iter_mut().for_each(|ring| ring.add(time_s, value));
        }
    }

    /// Whether there is room for one more series. Drops the one that was silent for the longest time, if that is long.
    fn has_room(&mut self, time_s: u64) -> bool {
        if self.series.len() < self.series_max {
            return true;
        }
        let oldest = self.series.iter().min_by_key(|(_, rings)| rings[0].last);
        let silent =
            oldest.filter(|(_, rings)| rings[0].last * self.resolutions[0].step_s + SILENT_S < time_s);
        silent.map(|(name, _)| name.clone()).is_some_and(|name| self.series.remove(&name).is_some())
    }

    /// The parts of the cluster that have figures.
    pub fn parts(&self) -> Vec<String> {
        let mut parts: Vec<String> = self.series.keys().map(|(of, _)| of.clone()).collect();
        parts.dedup();
        parts
    }

    /// All figures of a part of the cluster until now. `None` for a resolution that does not exist.
    pub fn of(&self, part: &str, resolution: &str, now: Timestamp) -> Option<Period> {
        let at = RESOLUTIONS.iter().position(|known| known.name == resolution)?;
        let Resolution { step_s, points, .. } = self.resolutions[at];
        let step_s = step_s * (points as u64).div_ceil(POINTS_MAX as u64);
        let time_s = now.0 / 1000;
        let own = self.series.range((part.to_owned(), String::new())..).take_while(|((of, _), _)| of == part);
        let series = own.map(|((_, what), rings)| (what.clone(), rings[at].until(time_s, step_s))).collect();
        Some(Period { step_s, end: Timestamp(time_s / step_s * step_s * 1000), series })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(of: &str, value: f32) -> Sample {
        Sample { of: of.to_owned(), what: "load", value }
    }

    #[test]
    fn a_figure_is_there_for_an_hour_and_for_a_year() {
        let mut figures = Figures::default();
        let begin_s = 1_800_000_000;
        (0..7200)
            .step_by(2)
            .for_each(|s| figures.record(Timestamp((begin_s + s) * 1000), vec![sample("n1", 4.0)]));
        let now = Timestamp((begin_s + 7199) * 1000);
        for (resolution, step_s, known) in
            [("hour", 10, 360), ("day", 240, 30), ("month", 7200, 1), ("year", 108_000, 1)]
        {
            let period = figures.of("n1", resolution, now).unwrap();
            let points = &period.series["load"];
            assert_eq!(period.step_s, step_s, "{resolution}");
            assert!(points.len() <= POINTS_MAX);
            assert_eq!(points.iter().filter(|point| point.mean == 4.0).count(), known, "{resolution}");
        }
        assert_eq!(figures.of("n1", "decade", now), None);
        assert!(figures.of("n", "day", now).unwrap().series.is_empty());
        assert_eq!(figures.parts(), ["n1"]);
    }

    #[test]
    fn loads_survive_a_restart_and_have_the_intervals_of_the_others() {
        let (now, mut all, mut loads) =
            (Timestamp(1_800_000_000_000), Figures::default(), Figures::for_loads());
        all.record(now, vec![sample("0", 4.0)]);
        loads.record(now, (0..2 * LOAD_SERIES_MAX).map(|n| sample(&n.to_string(), 4.0)).collect());
        let loads = Figures::for_loads().with_bytes(&loads.to_bytes()).unwrap();
        assert_eq!(loads.series.len(), LOAD_SERIES_MAX);
        for Resolution { name, .. } in RESOLUTIONS {
            assert_eq!(format!("{:?}", loads.of("0", name, now)), format!("{:?}", all.of("0", name, now)));
        }
    }

    #[test]
    fn new_series_replace_silent_ones_only() {
        let mut figures = Figures::default();
        let named =
            |from: usize| (from..from + SERIES_MAX).map(|n| sample(&format!("vm-{n}"), 1.0)).collect();
        figures.record(Timestamp(1_000_000_000), named(0));
        figures.record(Timestamp(1_000_010_000), named(SERIES_MAX));
        assert!(
            figures.series.len() == SERIES_MAX
                && figures.series.contains_key(&("vm-0".into(), "load".into()))
        );
        figures.record(Timestamp(1_000_000_000 + (SILENT_S + 10) * 1000), vec![sample("new", 1.0)]);
        assert!(
            figures.series.len() == SERIES_MAX && figures.series.contains_key(&("new".into(), "load".into()))
        );
    }
}
