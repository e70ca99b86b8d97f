//! The work in progress, and how much of it keeps the OSD busy without a queue forming behind it.
//!
//! By Little's law that is the rate of completions times the latency that is wanted: twice that of the fastest write,
//! for the round trip and the wait for a flush, and [`SLACK_US`]. Nothing needs to know what the disk can do.
//!
//! One large request fills such a window, and the disks would idle while it is on the network. So a second one begins
//! as long as large requests do not wait for others, such as those of other primaries.

use cairn_types::OP_COST_BYTES;

/// The smallest window: 16 requests of 4 KiB, which keep a hard disk's own queue filled.
pub(super) const SIZE_MIN: u64 = 16 * (OP_COST_BYTES + 4096);
const SIZE_MAX: u64 = 64 << 20;
/// Time that a request may wait behind others in the store and on links, microseconds.
const SLACK_US: u64 = 2_000;
/// Least time and least completions of a measurement.
const MEASURE_US: u64 = 20_000;
const MEASURE_OPS: u64 = 8;
/// Time after which the fastest write is forgotten, between once and twice, microseconds.
const FASTEST_KEPT_US: u64 = 600_000_000;
/// Bounds of the time after which a request counts as stuck, microseconds.
const STUCK_US: (u64, u64) = (50_000, 2_000_000);

/// The parts of the work in progress. Each has the whole window.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::core) enum Class {
    #[default]
    Usual,
    /// A small request of a client that has no other here. It need not wait for the end of a large one.
    Sparse,
    Background,
}

/// The place of an operation in the window.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Ticket {
    cost: u32,
    period: u32,
    pub class: Class,
}

#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    from_us: u64,
    ops: u64,
    cost: u64,
    latency_us: u64,
    /// Cost and latency of the requests that fill the smallest window alone.
    large: (u64, u64),
}

#[derive(Clone, Debug)]
pub(super) struct Window {
    size: u64,
    /// Cost in progress by class that began in this period and in the one before. Older requests are stuck, such as
    /// behind a dead replica, and must not hold up the others.
    held: [[u64; 3]; 2],
    period: u32,
    period_from_us: u64,
    period_us: u64,
    measured: Measurement,
    /// Latency of the fastest write in the present span and in the one before, and the end of that span.
    fastest_us: [u64; 2],
    /// The same for each MiB of cost.
    fastest_per_mib_us: [u64; 2],
    fastest_until_us: u64,
    /// Cost of the newest request of [`Class::Usual`].
    newest: u64,
    /// Whether a second request begins however large the first is.
    overlaps: bool,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            size: SIZE_MIN,
            held: Default::default(),
            period: 0,
            period_from_us: 0,
            period_us: STUCK_US.0,
            measured: Measurement::default(),
            fastest_us: [u64::MAX; 2],
            fastest_per_mib_us: [u64::MAX; 2],
            fastest_until_us: 0,
            newest: 0,
            overlaps: false,
        }
    }
}

impl Window {
    #[inline]
    pub fn held(&self, class: Class) -> u64 {
        self.held[0][class as usize] + self.held[1][class as usize]
    }

    #[inline]
    pub fn has_room(&self, class: Class) -> bool {
        let held = self.held(class);
        held < self.size || self.overlaps && class == Class::Usual && held <= self.newest
    }

    #[inline]
    pub fn enter(&mut self, class: Class, cost: u64) -> Ticket {
        let cost = cost.min(SIZE_MAX) as u32;
        self.held[0][class as usize] += u64::from(cost);
        if class == Class::Usual {
            self.newest = cost.into();
        }
        Ticket { cost, period: self.period, class }
    }

    #[inline]
    pub fn leave(&mut self, ticket: Ticket, took_us: u64, now_us: u64) {
        let Some(held) = self.held.get_mut(self.period.wrapping_sub(ticket.period) as usize) else { return };
        held[ticket.class as usize] -= u64::from(ticket.cost);
        if ticket.cost == 0 || ticket.class == Class::Background {
            return;
        }
        let measured = &mut self.measured;
        measured.ops += 1;
        measured.cost += u64::from(ticket.cost);
        measured.latency_us += took_us;
        if u64::from(ticket.cost) >= SIZE_MIN {
            measured.large = (measured.large.0 + u64::from(ticket.cost), measured.large.1 + took_us);
        }
        if now_us >= measured.from_us + MEASURE_US && measured.ops >= MEASURE_OPS {
            self.resize(now_us);
        }
    }

    /// Notes the latency of a write that all copies have stored.
    #[inline]
    pub fn written(&mut self, ticket: Ticket, took_us: u64) {
        if u64::from(ticket.cost) >= SIZE_MIN {
            self.fastest_per_mib_us[0] =
                self.fastest_per_mib_us[0].min((took_us << 20) / u64::from(ticket.cost));
        }
        self.fastest_us[0] = self.fastest_us[0].min(took_us);
    }

    #[cold]
    fn resize(&mut self, now_us: u64) {
        let next = Measurement { from_us: now_us, ..Measurement::default() };
        let Measurement { from_us, ops, cost, latency_us, large } =
            std::mem::replace(&mut self.measured, next);
        if now_us >= self.fastest_until_us {
            (self.fastest_us, self.fastest_until_us) =
                ([u64::MAX, self.fastest_us[0]], now_us + FASTEST_KEPT_US);
            self.fastest_per_mib_us = [u64::MAX, self.fastest_per_mib_us[0]];
        }
        // The second request itself doubles the latency.
        let queued_max = if self.overlaps { 3 } else { 2 };
        let alone_us = self.fastest_per_mib_us[0].min(self.fastest_per_mib_us[1]);
        self.overlaps = (large.1 << 20).checked_div(large.0).is_some_and(|us| us / queued_max < alone_us);
        let fastest_us = self.fastest_us.into_iter().filter(|us| *us < u64::MAX).min().unwrap_or(0);
        let (wanted_us, mean_us) = (2 * fastest_us + SLACK_US, latency_us / ops);
        let fitting = cost.saturating_mul(wanted_us) / (now_us - from_us);
        // A low rate at a low latency only says that clients want little.
        let size = if mean_us > wanted_us { fitting } else { fitting.max(self.size) };
        self.size = size.clamp(SIZE_MIN, SIZE_MAX);
        self.period_us = (4 * mean_us).clamp(STUCK_US.0, STUCK_US.1);
    }

    pub fn period_ends_us(&self) -> u64 {
        self.period_from_us + self.period_us
    }

    /// Stops counting the requests that are stuck. More of them may wait, so the window opens.
    pub fn drop_stuck(&mut self, now_us: u64) {
        if now_us < self.period_ends_us() {
            return;
        }
        if self.held[1][Class::Usual as usize] + self.held[1][Class::Sparse as usize] > 0 {
            self.size = (2 * self.size).min(SIZE_MAX);
        }
        self.held = [[0; 3], self.held[0]];
        (self.period, self.period_from_us) = (self.period.wrapping_add(1), now_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: u64 = OP_COST_BYTES + 4096;

    /// The requests in progress after a second on a disk that flushes everything in `flush_us`, plus `each_us` each.
    fn settles_at(flush_us: u64, each_us: u64) -> u64 {
        let (mut window, mut now_us, mut depth) = (Window::default(), 0, 0);
        window.written(Ticket::default(), flush_us + each_us);
        while now_us < 1_000_000 {
            let tickets: Vec<_> = std::iter::from_fn(|| {
                window.has_room(Class::Usual).then(|| window.enter(Class::Usual, SMALL))
            })
            .collect();
            depth = tickets.len() as u64;
            let took_us = flush_us + depth * each_us;
            now_us += took_us;
            tickets.into_iter().for_each(|ticket| window.leave(ticket, took_us, now_us));
        }
        depth
    }

    #[test]
    fn the_window_fits_the_disk() {
        assert!((100..140).contains(&settles_at(100, 20)), "server flash: {}", settles_at(100, 20));
        assert!((300..400).contains(&settles_at(5_000, 20)), "a slow flush: {}", settles_at(5_000, 20));
        assert_eq!(settles_at(0, 8_000), 16, "a hard disk");
    }

    #[test]
    fn stuck_requests_leave_the_window_and_open_it() {
        let mut window = Window::default();
        let stuck = window.enter(Class::Usual, 1 << 20);
        window.drop_stuck(STUCK_US.0);
        assert!(!window.has_room(Class::Usual));
        window.drop_stuck(2 * STUCK_US.0);
        assert_eq!((window.held(Class::Usual), window.size), (0, 2 * SIZE_MIN));
        window.enter(Class::Usual, SMALL);
        window.leave(stuck, 1_000_000, 1_000_000);
        assert_eq!(window.held(Class::Usual), SMALL);
    }
}
