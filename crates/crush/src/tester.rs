//! Computes what `crushtool --test` does: mappings over a range of inputs, and statistics of them.
//!
//! A test reports [`Event`]s, whose `Display` is exactly the line that `crushtool` 16.2 prints. The caller
//! provides the mapping as a function from (rule, input, number of replicas, weights) to items.

use crate::{CrushMap, Step};
use cairn_types::Weight;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use crate::NO_ITEM;

/// Range of inputs that `crushtool` tests by default, both ends included.
pub const DEFAULT_INPUTS: (i32, i32) = (0, 1023);

/// Inputs and outputs of a test.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// First and last rule number. By default all rules are tested.
    pub rules: Option<(usize, usize)>,
    /// First and last number of replicas. By default the range of each rule is used.
    pub num_rep: Option<(i32, i32)>,
    /// First and last input. The default is [`DEFAULT_INPUTS`].
    pub inputs: Option<(i32, i32)>,
    /// Reweights by device ID. All other devices in the hierarchy are fully in.
    pub weights: BTreeMap<i32, Weight>,
    /// Whether to report each mapping.
    pub show_mappings: bool,
    /// Whether to report mappings that are too short or have holes.
    pub show_bad_mappings: bool,
    /// Whether to report the number of results of each size.
    pub show_statistics: bool,
    /// Whether to report stored and expected inputs of each device that has any. Implies statistics.
    pub show_utilization: bool,
    /// Whether to report stored and expected inputs of all devices. Implies statistics.
    pub show_utilization_all: bool,
}

/// One line of the report.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Event<'a> {
    /// Reweights of all devices. Reported with `show_utilization_all`; `crushtool` prints the line on stderr.
    Weights(&'a [Weight]),
    /// A rule in the range does not exist.
    NoRule {
        /// Rule number.
        rule: usize,
    },
    /// Start of a rule.
    Rule {
        /// Rule number.
        rule: usize,
        /// Name of the rule; empty if it has none.
        name: &'a str,
        /// First and last input.
        inputs: (i32, i32),
        /// First and last number of replicas.
        num_rep: (i32, i32),
    },
    Mapping {
        /// Rule number.
        rule: usize,
        /// Input of the mapping.
        input: i32,
        /// Device IDs in order, with [`NO_ITEM`] for holes.
        result: &'a [i32],
    },
    /// A mapping that is too short or has a hole.
    BadMapping {
        /// Rule number.
        rule: usize,
        /// Input of the mapping.
        input: i32,
        /// Requested number of replicas.
        num_rep: i32,
        /// Device IDs in order, with [`NO_ITEM`] for holes.
        result: &'a [i32],
    },
    /// Number of results of one size.
    ResultSize {
        /// Rule number.
        rule: usize,
        /// Name of the rule; empty if it has none.
        name: &'a str,
        /// Requested number of replicas.
        num_rep: i32,
        /// Size of the results.
        size: usize,
        /// Number of results of this size.
        count: i32,
        /// Number of all results.
        total: i32,
    },
    /// Utilization of one device.
    Device {
        device: usize,
        /// Number of inputs mapped to it.
        stored: i32,
        /// Number of inputs that it should have, by its share of the reweights.
        expected: f32,
    },
}

/// Converts a reweight from a command line to 16.16 fixed point, limited to the range from 0 to 1.
pub fn reweight(value: f64) -> Weight {
    // Ceph converts to single precision first. The cast turns NaN into 0 and saturates.
    Weight((value as f32 * 65536.0).clamp(0.0, 65536.0) as u32)
}

/// Runs a test: maps every input for every rule and number of replicas with `place`. Calls `report` for each
/// line, in the order of `crushtool`, and stops at its first error.
///
/// `place` gets the rule, the input, the number of replicas and the weights by device, and appends its result
/// to the vector.
pub fn run<E>(
    map: &CrushMap,
    options: &Options,
    mut place: impl FnMut(usize, i32, usize, &[Weight], &mut Vec<i32>),
    mut report: impl FnMut(Event<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let weights = device_weights(map, &options.weights);
    if options.show_utilization_all {
        report(Event::Weights(&weights))?;
    }
    let inputs = options.inputs.unwrap_or(DEFAULT_INPUTS);
    let statistics = options.show_statistics || options.show_utilization || options.show_utilization_all;
    let (first, last) = options.rules.unwrap_or((0, usize::MAX));
    let end = last.saturating_add(1).min(map.rules.len());
    for number in first..end {
        let Some(rule) = &map.rules[number] else {
            if statistics {
                report(Event::NoRule { rule: number })?;
            }
            continue;
        };
        let name = i32::try_from(number).ok().and_then(|number| map.rule_names.get(&number));
        let name = name.map_or("", String::as_str);
        let num_rep = options.num_rep.unwrap_or((rule.min_size.into(), rule.max_size.into()));
        if statistics {
            report(Event::Rule { rule: number, name, inputs, num_rep })?;
        }
        for replicas in num_rep.0..=num_rep.1 {
            let pass = Pass { rule: number, name, num_rep: replicas, inputs, statistics };
            pass.run(map, options, &weights, &mut place, &mut report)?;
        }
    }
    Ok(())
}

/// A test of one rule with one number of replicas.
struct Pass<'a> {
    rule: usize,
    name: &'a str,
    num_rep: i32,
    inputs: (i32, i32),
    statistics: bool,
}

impl Pass<'_> {
    fn run<E>(
        &self,
        map: &CrushMap,
        options: &Options,
        weights: &[Weight],
        place: &mut impl FnMut(usize, i32, usize, &[Weight], &mut Vec<i32>),
        report: &mut impl FnMut(Event<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let &Pass { rule, name, num_rep, inputs, statistics } = self;
        // Ceph's sums and products of these numbers wrap around, which affects the output.
        let total_weight = weights.iter().fold(0_i32, |sum, weight| sum.wrapping_add(weight.0 as i32));
        if total_weight == 0 {
            return Ok(());
        }
        let total = inputs.1.wrapping_sub(inputs.0).wrapping_add(1);
        let replicas = num_rep.min(most_affected(map, rule));
        let expected_total = replicas.wrapping_mul(total) as f32;

        let mut stored = vec![0_i32; weights.len()];
        let mut sizes: BTreeMap<usize, i32> = BTreeMap::new();
        let mut result = Vec::new();
        for input in inputs.0..=inputs.1 {
            result.clear();
            place(rule, input, num_rep.max(0) as usize, weights, &mut result);
            if options.show_mappings {
                report(Event::Mapping { rule, input, result: &result })?;
            }
            let mut has_hole = false;
            for &item in &result {
                match usize::try_from(item).ok().and_then(|device| stored.get_mut(device)) {
                    Some(count) => *count += 1,
                    None => has_hole = true,
                }
            }
            *sizes.entry(result.len()).or_default() += 1;
            if options.show_bad_mappings && (has_hole || result.len() as i64 != i64::from(num_rep)) {
                report(Event::BadMapping { rule, input, num_rep, result: &result })?;
            }
        }
        if !statistics {
            return Ok(());
        }
        for (size, count) in sizes {
            report(Event::ResultSize { rule, name, num_rep, size, count, total })?;
        }
        for (device, (&stored, weight)) in stored.iter().zip(weights).enumerate() {
            let share = weight.0 as f32 / total_weight as f32;
            let expected = share * expected_total;
            let is_shown = if options.show_utilization {
                expected > 0.0 && stored > 0
            } else {
                options.show_utilization_all
            };
            if is_shown {
                report(Event::Device { device, stored, expected })?;
            }
        }
        Ok(())
    }
}

/// Weights of all devices: the requested one, or else 1 for devices in the hierarchy and 0 for all others.
fn device_weights(map: &CrushMap, asked: &BTreeMap<i32, Weight>) -> Vec<Weight> {
    let present: BTreeSet<i32> =
        map.buckets.iter().flatten().flat_map(|bucket| bucket.items.iter().copied()).collect();
    (0..map.max_devices)
        .map(|device| match asked.get(&device) {
            Some(&weight) => weight,
            None if present.contains(&device) => Weight::ONE,
            None => Weight::ZERO,
        })
        .collect()
}

/// Ceph's estimate of the maximum number of replicas that a rule can place. It is the minimum over all types
/// in the rule: the number of buckets of that type (including shadows), or the requested number if that is
/// lower.
///
/// Ceph treats every step except take and emit as a choice, so a set step counts as a choice of that many
/// devices. And because devices are not buckets, type 0 never limits the result. Both are reproduced here,
/// because the expected utilization depends on them.
fn most_affected(map: &CrushMap, rule: usize) -> i32 {
    let Some(Some(rule)) = map.rules.get(rule) else { return 0 };
    let mut kinds = Vec::new();
    let mut asked = BTreeMap::new();
    for step in &rule.steps {
        let (num, kind) = match *step {
            Step::Noop | Step::Take(_) | Step::Emit => continue,
            Step::ChooseFirstn { num, kind }
            | Step::ChooseIndep { num, kind }
            | Step::ChooseleafFirstn { num, kind }
            | Step::ChooseleafIndep { num, kind } => (num, kind),
            Step::SetChooseTries(value)
            | Step::SetChooseleafTries(value)
            | Step::SetChooseLocalTries(value)
            | Step::SetChooseLocalFallbackTries(value)
            | Step::SetChooseleafVaryR(value)
            | Step::SetChooseleafStable(value) => (value, 0),
        };
        kinds.push(kind);
        asked.insert(kind, num);
    }
    let mut most: BTreeMap<i32, i32> = BTreeMap::new();
    for &kind in &kinds {
        for &id in map.item_names.range(..0).map(|(id, _)| id) {
            let bucket = map.buckets.get((-1 - id) as usize).and_then(Option::as_ref);
            if bucket.is_some_and(|bucket| i32::from(bucket.kind) == kind) {
                *most.entry(kind).or_default() += 1;
            }
        }
    }
    for kind in &kinds {
        let most = most.entry(*kind).or_default();
        if asked[kind] > 0 && asked[kind] < *most {
            *most = asked[kind];
        }
    }
    let bound = (map.buckets.len() as i32).max(map.max_devices);
    kinds.iter().map(|kind| most[kind]).filter(|&most| most > 0).fold(bound, i32::min)
}

impl fmt::Display for Event<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Event::Weights(weights) => {
                f.write_str("devices weights (hex): [")?;
                for (index, weight) in weights.iter().enumerate() {
                    let comma = if index == 0 { "" } else { "," };
                    write!(f, "{comma}{:x}", weight.0)?;
                }
                f.write_str("]")
            }
            Event::NoRule { rule } => write!(f, "rule {rule} dne"),
            Event::Rule { rule, name, inputs, num_rep } => {
                let ((first, last), (least, most)) = (inputs, num_rep);
                write!(f, "rule {rule} ({name}), x = {first}..{last}, numrep = {least}..{most}")
            }
            Event::Mapping { rule, input, result } => {
                write!(f, "CRUSH rule {rule} x {input} {}", Items(result))
            }
            Event::BadMapping { rule, input, num_rep, result } => {
                write!(f, "bad mapping rule {rule} x {input} num_rep {num_rep} result {}", Items(result))
            }
            Event::ResultSize { rule, name, num_rep, size, count, total } => {
                write!(f, "rule {rule} ({name}) num_rep {num_rep} result size == {size}:\t{count}/{total}")
            }
            Event::Device { device, stored, expected } => {
                write!(f, "  device {device}:\t\t stored : {stored}\t expected : {}", General(expected))
            }
        }
    }
}

/// Formats items as Ceph prints a vector: `[1,2,3]`.
pub struct Items<'a>(pub &'a [i32]);

impl fmt::Display for Items<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (index, item) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            write!(f, "{item}")?;
        }
        f.write_str("]")
    }
}

/// Formats a float as a C++ stream does: with six significant digits, and without trailing zeros.
struct General(f32);

impl fmt::Display for General {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: i32 = 6;
        let value = f64::from(self.0);
        if value == 0.0 || !value.is_finite() {
            return write!(f, "{value}");
        }
        // Round to six digits first, because rounding may add a digit in front.
        let scientific = format!("{value:.*e}", DIGITS as usize - 1);
        let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
        let exponent: i32 = exponent.parse().unwrap_or(0);
        if (-4..DIGITS).contains(&exponent) {
            let fixed = format!("{value:.*}", (DIGITS - 1 - exponent) as usize);
            let trimmed =
                if fixed.contains('.') { fixed.trim_end_matches('0').trim_end_matches('.') } else { &fixed };
            return f.write_str(trimmed);
        }
        let mantissa = if mantissa.contains('.') {
            mantissa.trim_end_matches('0').trim_end_matches('.')
        } else {
            mantissa
        };
        let sign = if exponent < 0 { '-' } else { '+' };
        write!(f, "{mantissa}e{sign}{:02}", exponent.abs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_are_printed_like_a_cpp_stream() {
        let cases = [
            (0.0, "0"),
            (682.666_7, "682.667"),
            (1_365.333_4, "1365.33"),
            (1_000_000.0, "1e+06"),
            (1_234_567.0, "1.23457e+06"),
            (999_999.6, "1e+06"),
            (100_000.0, "100000"),
            (0.5, "0.5"),
            (0.000_012_3, "1.23e-05"),
            (-2.0, "-2"),
        ];
        for (value, text) in cases {
            assert_eq!(General(value).to_string(), text);
        }
    }

    #[test]
    fn reweights_are_clamped() {
        assert_eq!(reweight(0.1), Weight(6553));
        assert_eq!(reweight(-1.0), Weight::ZERO);
        assert_eq!(reweight(7.5), Weight::ONE);
        assert_eq!(reweight(f64::NAN), Weight::ZERO);
    }
}
