//! Reports of one failure and of many runs.

use crate::plan::Planned;
use crate::run::{Options, last_lines, plan_of, shorten};
use crate::world::{Failure, Figures, Kind};
use std::collections::BTreeMap;
use std::fmt;

/// Most runs that may be spent on shortening a failing plan.
const SHRINK_TRIES_MAX: usize = 200;
/// Lines shown of each process in a failure report.
const LAST_LINES: usize = 12;

/// The commit that this binary was built from, with a mark if the sources differed from it.
pub const COMMIT: &str = env!("SIM_COMMIT");

/// A failure and everything needed to understand and reproduce it.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed that fails.
    pub seed: u64,
    /// The options of the run.
    pub options: Options,
    /// The commit that ran.
    pub commit: &'static str,
    /// The failure of the seed's full plan.
    pub failure: Failure,
    /// Number of steps in the full plan.
    pub planned: usize,
    /// The steps that are needed for a failure of the same kind.
    pub plan: Vec<Planned>,
    /// The last log lines of each process in a run of the shortened plan.
    pub last: Vec<String>,
}

impl Report {
    /// Searches for the shortest plan that still fails, and runs it again for its log.
    pub fn of(seed: u64, options: Options, failure: Failure) -> Report {
        let plan = shorten(seed, options, &failure, SHRINK_TRIES_MAX);
        let last = last_lines(seed, options, plan.clone(), LAST_LINES);
        let planned = plan_of(seed, options).len();
        Report { seed, options, commit: COMMIT, failure, planned, plan, last }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Options { profile, canary } = self.options;
        writeln!(f, "seed {} of profile {profile} at commit {}: {}", self.seed, self.commit, self.failure)?;
        writeln!(f, "The faults that it takes ({} of {}):", self.plan.len(), self.planned)?;
        for planned in &self.plan {
            writeln!(f, "  {planned}")?;
        }
        writeln!(f, "What each process did last:")?;
        for line in &self.last {
            writeln!(f, "  {line}")?;
        }
        write!(
            f,
            "Again: cargo run --profile long -p sim -- --profile {profile} --seed {} [--trace]",
            self.seed
        )?;
        match canary.and_then(|canary| canary.name()) {
            Some(name) => write!(f, " --canary {name}"),
            None => Ok(()),
        }
    }
}

/// Sums over many runs.
#[derive(Clone, Default, Debug)]
pub struct Totals {
    /// Number of runs.
    pub seeds: u64,
    /// Sums of the runs' figures.
    pub figures: Figures,
    /// Failures by seed.
    pub failures: BTreeMap<u64, Failure>,
}

impl Totals {
    /// Adds one run.
    pub fn add(&mut self, seed: u64, figures: &Figures, failure: Option<Failure>) {
        self.seeds += 1;
        self.figures.virtual_us += figures.virtual_us;
        self.figures.events += figures.events;
        self.figures.operations += figures.operations;
        self.figures.refused_full += figures.refused_full;
        for (kind, count) in &figures.faults {
            *self.figures.faults.entry(kind).or_default() += count;
        }
        self.failures.extend(failure.map(|failure| (seed, failure)));
    }

    /// Simulated hours.
    pub fn hours(&self) -> f64 {
        self.figures.virtual_us as f64 / 3.6e9
    }

    /// Number of faults of all kinds.
    pub fn faults(&self) -> u64 {
        self.figures.faults.values().sum()
    }

    /// Number of failures of each kind, as text.
    pub fn by_kind(&self) -> String {
        let count = |kind| self.failures.values().filter(|failure| failure.kind == kind).count();
        format!(
            "{} of safety, {} of liveness, {} crashes",
            count(Kind::Safety),
            count(Kind::Liveness),
            count(Kind::Crash)
        )
    }

    /// The figures of all runs, as a table in Markdown.
    pub fn table(&self, options: Options, commit: &str, wall_s: f64) -> String {
        let mut rows = vec![
            (format!("profile {} at", options.profile), commit.to_owned()),
            ("seeds".to_owned(), self.seeds.to_string()),
            ("virtual hours".to_owned(), format!("{:.1}", self.hours())),
            ("hours of computing".to_owned(), format!("{:.2}", wall_s / 3_600.0)),
            ("events".to_owned(), self.figures.events.to_string()),
            ("operations checked".to_owned(), self.figures.operations.to_string()),
            ("failures".to_owned(), self.by_kind()),
            ("faults".to_owned(), self.faults().to_string()),
        ];
        let by_kind = self.figures.faults.iter();
        rows.extend(by_kind.map(|(kind, count)| (format!("of these: {kind}"), count.to_string())));
        let failed = self.failures.iter();
        rows.extend(failed.map(|(seed, failure)| (format!("seed {seed}"), failure.to_string())));
        let mut table = "| what | how much |\n|---|---|\n".to_owned();
        for (what, how_much) in rows {
            table += &format!("| {what} | {} |\n", how_much.replace('|', "\\|").replace('\n', " "));
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::Profile;
    use crate::timeline::Instant;

    #[test]
    fn figures_are_summed_and_failures_told_apart() {
        let figures = Figures {
            virtual_us: 1_800_000_000,
            events: 10,
            operations: 7,
            monitors: 3,
            faults: [("kill", 2), ("cut", 1)].into(),
            digest: 1,
            ..Figures::default()
        };
        let mut totals = Totals::default();
        totals.add(1, &figures, None);
        let failure = |kind| Some(Failure { kind, at: Instant(5), what: "a|b".to_owned() });
        totals.add(2, &figures, failure(Kind::Safety));
        totals.add(3, &figures, failure(Kind::Crash));
        let table = totals.table(Options { profile: Profile::Heavy, canary: None }, "abc", 3_600.0);
        for row in [
            "| profile heavy at | abc |",
            "| seeds | 3 |",
            "| virtual hours | 1.5 |",
            "| hours of computing | 1.00 |",
            "| events | 30 |",
            "| operations checked | 21 |",
            "| failures | 1 of safety, 0 of liveness, 1 crashes |",
            "| faults | 9 |",
            "| of these: cut | 3 |",
            "| of these: kill | 6 |",
            "| seed 2 | safety at    0.000005: a\\|b |",
        ] {
            assert!(table.lines().any(|line| line == row), "{row} in\n{table}");
        }
    }
}
