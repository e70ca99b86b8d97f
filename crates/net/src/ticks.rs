//! Times at which connections send keep-alives and check for silence.
//!
//! To wake up costs an idle process more than the keep-alive itself. So the connections of a runtime share an alarm,
//! which rings in the same rounds as those of the other processes of the machine.

use crate::clock::Alarm;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::{Handle, Id};
use tokio::sync::watch;

/// Connections of an endpoint that tick together. The next ones tick a little later, so that thousands do not hold up
/// other work at once.
const TOGETHER: usize = 64;
/// Number of times within an interval at which connections tick.
const PHASES: u32 = 16;

/// What the connections that share an alarm have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Rhythm {
    runtime: Id,
    interval: Duration,
    /// Time by which the ticks follow the rounds.
    phase: Duration,
}

/// The alarms of this process. Each belongs to a task, which ends when no connection is left.
static ALARMS: Mutex<Vec<(Rhythm, Weak<watch::Sender<()>>)>> = Mutex::new(Vec::new());

/// The ticks of one connection.
///
/// Peers are found dead by counting ticks. A process that was suspended gets one for all that it has missed, and the
/// one after it may be early.
#[derive(Debug)]
pub(crate) struct Ticks(watch::Receiver<()>);

impl Ticks {
    /// Ticks for a new connection of an endpoint that has `others`. The first comes within the interval.
    pub(crate) fn new(interval: Duration, others: usize) -> Self {
        let phase = interval / PHASES * (others / TOGETHER % PHASES as usize) as u32;
        let rhythm = Rhythm { runtime: Handle::current().id(), interval, phase };
        let mut alarms = ALARMS.lock();
        // Tasks also end with their runtime.
        alarms.retain(|(_, ticks)| ticks.strong_count() > 0);
        if let Some(ticks) =
            alarms.iter().find_map(|(other, ticks)| ticks.upgrade().filter(|_| *other == rhythm))
        {
            return Ticks(ticks.subscribe());
        }
        let (ticks, first) = watch::channel(());
        let ticks = Arc::new(ticks);
        alarms.push((rhythm, Arc::downgrade(&ticks)));
        tokio::spawn(ring(rhythm, ticks));
        Ticks(first)
    }

    /// Waits for the next tick.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            // The runtime shuts down.
            std::future::pending().await
        }
    }
}

async fn ring(rhythm: Rhythm, ticks: Arc<watch::Sender<()>>) {
    let mut alarm = Alarm::default();
    loop {
        let mut round = crate::clock::now().steady;
        round.0 = round.0.saturating_sub(rhythm.phase.as_micros() as u64);
        tokio::select! {
            () = alarm.sleep_until(Some(round.next_round(rhythm.interval) + rhythm.phase)) => ticks.send_replace(()),
            () = ticks.closed() => {
                // Under the lock, no connection joins meanwhile.
                let mut alarms = ALARMS.lock();
                if ticks.is_closed() {
                    return alarms.retain(|(other, _)| *other != rhythm);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(32);

    fn alarms() -> usize {
        let here = Handle::current().id();
        ALARMS.lock().iter().filter(|(rhythm, _)| rhythm.runtime == here).count()
    }

    #[tokio::test]
    async fn connections_share_a_few_alarms_while_they_exist() {
        for _ in 0..2 {
            let mut all: Vec<Ticks> = (0..TOGETHER).map(|others| Ticks::new(INTERVAL, others)).collect();
            assert_eq!(alarms(), 1);
            all.extend((TOGETHER..5_000).map(|others| Ticks::new(INTERVAL, others)));
            assert_eq!(alarms(), PHASES as usize);
            for ticks in &mut all {
                tokio::time::timeout(Duration::from_secs(20), ticks.next()).await.expect("a tick");
            }
            drop(all);
            tokio::time::sleep(INTERVAL).await;
            assert_eq!(alarms(), 0);
        }
    }

    #[tokio::test]
    async fn ticks_are_an_interval_apart() {
        let mut ticks = Ticks::new(INTERVAL, 3 * TOGETHER);
        let begun = std::time::Instant::now();
        for _ in 0..6 {
            ticks.next().await;
        }
        assert!(begun.elapsed() >= 5 * INTERVAL, "{:?}", begun.elapsed());
    }
}
