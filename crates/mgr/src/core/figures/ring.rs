//! The points of one series in one resolution.

use std::collections::VecDeque;

/// Interval and number of points.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resolution {
    /// Name for people.
    pub name: &'static str,
    /// Length of an interval in seconds.
    pub step_s: u64,
    /// Number of points that are kept.
    pub points: usize,
}

/// What is known of an interval.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Point {
    /// Mean of the samples. Not a number if there were none.
    pub mean: f32,
    /// Highest sample.
    pub max: f32,
}

impl Point {
    /// An interval without samples.
    pub const NONE: Point = Point { mean: f32::NAN, max: f32::NAN };

    /// Joins points of which some may have no samples.
    pub fn join(points: impl Iterator<Item = Point>) -> Point {
        let (mut known, mut joined) = (0.0, Point { mean: 0.0, max: f32::MIN });
        for point in points.filter(|point| !point.mean.is_nan()) {
            known += 1.0;
            joined = Point { mean: joined.mean + point.mean, max: joined.max.max(point.max) };
        }
        if known == 0.0 { Point::NONE } else { Point { mean: joined.mean / known, ..joined } }
    }
}

/// Points in the order of their time. The oldest ones are dropped.
#[derive(Clone, Debug)]
pub struct Ring {
    pub(super) resolution: Resolution,
    pub(super) points: VecDeque<Point>,
    /// Number of the interval of the last point, counted from 1970.
    pub(super) last: u64,
    /// Samples in the last point.
    pub(super) samples: u32,
}

impl Ring {
    /// Takes all memory that it will ever need.
    pub fn new(resolution: Resolution) -> Ring {
        Ring { resolution, points: VecDeque::with_capacity(resolution.points), last: 0, samples: 0 }
    }

    /// Adds a sample.
    pub fn add(&mut self, time_s: u64, value: f32) {
        let at = time_s / self.resolution.step_s;
        // After a clock was set back, what was recorded in its future has no place.
        while self.last > at && self.points.pop_back().is_some() {
            (self.last, self.samples) = (self.last - 1, 1);
        }
        if self.last == at
            && let Some(point) = self.points.back_mut().filter(|point| !point.mean.is_nan())
        {
            self.samples = self.samples.saturating_add(1);
            point.mean += (value - point.mean) / self.samples as f32;
            point.max = point.max.max(value);
            return;
        }
        let missing = at.saturating_sub(self.last).saturating_sub(1);
        match usize::try_from(missing).ok().filter(|missing| *missing < self.resolution.points) {
            Some(missing) if !self.points.is_empty() => {
                (0..missing).for_each(|_| self.push(Point::NONE));
            }
            _ => self.points.clear(),
        }
        if self.last == at {
            self.points.pop_back();
        }
        self.push(Point { mean: value, max: value });
        (self.last, self.samples) = (at, 1);
    }

    fn push(&mut self, point: Point) {
        if self.points.len() == self.resolution.points {
            self.points.pop_front();
        }
        self.points.push_back(point);
    }

    fn at(&self, interval: u64) -> Point {
        let back = self.last.checked_sub(interval).and_then(|back| usize::try_from(back).ok());
        let place = back.and_then(|back| self.points.len().checked_sub(back + 1));
        place.map_or(Point::NONE, |place| self.points[place])
    }

    /// The time until now in points of `step_s` seconds, a multiple of the own step, each from a multiple of it.
    pub fn until(&self, time_s: u64, step_s: u64) -> Vec<Point> {
        let Resolution { step_s: own, points, .. } = self.resolution;
        let (each, end) = (step_s / own, time_s / step_s);
        let begin = (end + 1).saturating_sub(points as u64 / each);
        (begin..=end).map(|at| Point::join((at * each..(at + 1) * each).map(|own| self.at(own)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Resolution = Resolution { name: "short", step_s: 10, points: 6 };

    fn means(ring: &Ring, time_s: u64, step_s: u64) -> Vec<Option<f32>> {
        ring.until(time_s, step_s)
            .into_iter()
            .map(|point| (!point.mean.is_nan()).then_some(point.mean))
            .collect()
    }

    #[test]
    fn samples_become_points_with_gaps() {
        let mut ring = Ring::new(SHORT);
        for (time_s, value) in [(1000, 1.0), (1004, 3.0), (1010, 5.0), (1049, 7.0)] {
            ring.add(time_s, value);
        }
        assert_eq!(means(&ring, 1049, 10), [None, Some(2.0), Some(5.0), None, None, Some(7.0)]);
        assert_eq!(ring.until(1049, 10)[1].max, 3.0);
        // In a coarser step, and some time later.
        assert_eq!(means(&ring, 1049, 20), [Some(3.5), None, Some(7.0)]);
        assert_eq!(means(&ring, 1069, 10), [Some(5.0), None, None, Some(7.0), None, None]);
        // Only as many as there is room for.
        (0..100).for_each(|at| ring.add(2000 + at * 10, at as f32));
        assert_eq!((ring.points.len(), ring.points.capacity()), (6, 6));
        assert_eq!(means(&ring, 2990, 10)[5], Some(99.0));
        ring.add(1 << 40, 1.0);
        assert_eq!(ring.points.len(), 1);
    }

    #[test]
    fn a_clock_that_is_set_back_goes_on() {
        let mut ring = Ring::new(SHORT);
        [1000, 1010, 1020, 1030].into_iter().for_each(|time_s| ring.add(time_s, 1.0));
        ring.add(1011, 3.0);
        assert_eq!(means(&ring, 1030, 10), [None, None, Some(1.0), Some(2.0), None, None]);
        ring.add(20, 5.0);
        assert_eq!(means(&ring, 20, 10), [None, None, Some(5.0)]);
    }
}
