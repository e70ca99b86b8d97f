//! Limits of an image's operations and bytes per second, in the `rbd_qos_*` settings that librbd obeys, too.
//!
//! Each client counts for itself. It reads the settings at its first request, and again while it has requests.

use super::call::{call, entries, run, run_even_full, well_formed};
use super::names::{POOL_INFO, header_object};
use super::{Image, ImageError, Inner, snapshots};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpKind};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Start of the settings' omap keys.
const PREFIX: &str = "metadata_conf_rbd_qos_";
/// What can be limited. Each has the settings `NAME_limit`, `NAME_burst` and `NAME_burst_seconds`.
pub const LIMITS: [&str; 6] = ["iops", "read_iops", "write_iops", "bps", "read_bps", "write_bps"];
/// Time after which the settings are read again, microseconds. Nobody tells a client of changes to its pool's.
const REREAD_US: u64 = 5_000_000;
/// Longest wait for the first reading. The PG of the pool's settings may be down while the image's serve.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that an idle image may catch up on, microseconds. That also makes up for late timers.
const CREDIT_US: u64 = 100_000;
/// Interval at which a waiting request looks whether the settings have changed.
const LOOK: Duration = Duration::from_millis(200);

/// Settings by their name without `rbd_qos_`. A limit of 0 is none.
pub type Limits = BTreeMap<String, u64>;

/// Returns the settings of the image with this id, or those of the pool. An image's override its pool's one by one.
///
/// # Errors
/// If they cannot be read.
pub async fn limits(io: &impl ObjectIo, image: Option<&str>) -> Result<Limits, ImageError> {
    let (io, object) = place(io, image)?;
    let get = OpKind::OmapGetVals { after: Bytes::new(), prefix: PREFIX.into(), max: OMAP_ENTRIES_MAX };
    let answer = match run(&io, &object, vec![get.into()]).await {
        Err(error) if error.is_not_found() => return Ok(Limits::new()),
        answer => answer?,
    };
    let setting = |(key, value): &(Bytes, Bytes)| {
        let name = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
        Some((name.to_owned(), parse(std::str::from_utf8(value).ok()?)?))
    };
    Ok(well_formed(entries(&answer, 0), "", "settings", &object)?.iter().filter_map(setting).collect())
}

/// Reads a number as Ceph does. `rbd config` stores it as it was typed, with a decimal suffix if it had one.
fn parse(value: &str) -> Option<u64> {
    let (digits, suffix) = value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
    let power = ["", "K", "M", "G", "T"].iter().position(|known| *known == suffix)?;
    digits.parse::<u64>().ok()?.checked_mul(1_000_u64.pow(power as u32))
}

/// Changes settings of the image with this id, or of the pool. `None` removes one.
///
/// # Errors
/// If they cannot be written.
pub async fn set_limits(
    io: &impl ObjectIo,
    image: Option<&str>,
    changes: &BTreeMap<String, Option<u64>>,
) -> Result<(), ImageError> {
    let (io, object) = place(io, image)?;
    // Without `Stat`, this would create the header of an image that was just removed.
    let mut ops = Vec::from_iter(image.map(|_| OpKind::Stat.into()));
    ops.push(call("rbd", "metadata_set", |out| {
        out.u32(changes.values().flatten().count() as u32);
        for (name, value) in changes.iter().filter_map(|(name, value)| Some((name, (*value)?))) {
            out.string(&format!("conf_rbd_qos_{name}")).string(&value.to_string());
        }
    }));
    let removed =
        changes.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| format!("{PREFIX}{name}").into());
    ops.push(OpKind::OmapRemove { keys: removed.collect::<Vec<Bytes>>().into() }.into());
    run_even_full(&io, &object, ops).await?;
    if image.is_some() {
        snapshots::tell(&io, &object).await;
    }
    Ok(())
}

/// The pool's settings are in its default namespace.
fn place<I: ObjectIo>(io: &I, image: Option<&str>) -> Result<(I, String), ImageError> {
    Ok(match image {
        Some(id) => (io.clone(), header_object(id)),
        None => (io.in_namespace("")?, POOL_INFO.to_owned()),
    })
}

/// A token bucket, kept as the time at which it is no longer in debt.
#[derive(Debug)]
struct Bucket {
    /// Whether it counts only writes, or only reads.
    only_writes: Option<bool>,
    counts_bytes: bool,
    per_s: u64,
    credit_ns: u64,
    due_ns: u64,
}

fn buckets(settings: &Limits) -> Vec<Bucket> {
    let mut all = Vec::new();
    for name in LIMITS {
        let get = |suffix: &str| settings.get(&format!("{name}_{suffix}")).copied().unwrap_or(0);
        let only_writes = name.split_once('_').map(|(kind, _)| kind == "write");
        let bucket = |per_s, credit_ns| Bucket {
            only_writes,
            counts_bytes: name.ends_with("bps"),
            per_s,
            credit_ns,
            due_ns: 0,
        };
        match (get("limit"), get("burst")) {
            (0, _) => {}
            (limit, burst) if burst > limit => {
                let saved = (burst - limit).saturating_mul(get("burst_seconds").max(1));
                all.extend([bucket(limit, nanos(saved, limit)), bucket(burst, 1_000 * CREDIT_US)]);
            }
            (limit, _) => all.push(bucket(limit, 1_000 * CREDIT_US)),
        }
    }
    all
}

fn nanos(count: u64, per_s: u64) -> u64 {
    (u128::from(count) * 1_000_000_000 / u128::from(per_s)).min(1 << 62) as u64
}

/// Takes the tokens of a request. Returns the time at which it may begin, microseconds.
fn reserve(buckets: &mut [Bucket], now_us: u64, is_write: bool, bytes: u64) -> u64 {
    let mut begins_ns = 0;
    for bucket in buckets.iter_mut().filter(|bucket| bucket.only_writes.is_none_or(|only| only == is_write)) {
        let due_ns = bucket.due_ns.max(1_000 * now_us);
        begins_ns = begins_ns.max(due_ns.saturating_sub(bucket.credit_ns));
        bucket.due_ns =
            due_ns.saturating_add(nanos(if bucket.counts_bytes { bytes } else { 1 }, bucket.per_s));
    }
    begins_ns / 1_000
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// Whether the settings are known to have no limit.
    is_free: AtomicBool,
    reread_at_us: AtomicU64,
    /// Gets a value when the settings were first read, or that has failed.
    is_known: tokio::sync::SetOnce<()>,
    /// Counts the changes of the settings.
    changes: AtomicU64,
    state: Mutex<(Limits, Vec<Bucket>)>,
}

impl Throttle {
    /// Has the settings read again with the next request.
    pub fn outdate(&self) {
        self.reread_at_us.store(0, Relaxed);
    }

    fn set(&self, settings: Limits) {
        let mut state = self.state.lock();
        if state.0 != settings {
            *state = (settings.clone(), buckets(&settings));
            self.changes.fetch_add(1, Relaxed);
        }
        self.is_free.store(state.1.is_empty(), Relaxed);
    }
}

impl<I: ObjectIo> Image<I> {
    /// The time by which the limits let all present requests begin.
    pub fn throttled_for(&self) -> Duration {
        let (now_ns, state) = (1_000 * self.inner.io.now().0, self.inner.throttle.state.lock());
        let free_ns = state.1.iter().map(|bucket| bucket.due_ns.saturating_sub(bucket.credit_ns)).max();
        Duration::from_nanos(free_ns.unwrap_or(0).saturating_sub(now_ns))
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Waits until the limits let a request begin.
    #[inline]
    pub(super) async fn admit(&self, is_write: bool, bytes: u64) {
        if self.may_be_limited() {
            // Boxed, so that the future of each request stays small.
            Box::pin(self.wait_for_limits(is_write, bytes)).await;
        }
    }

    #[inline(always)]
    pub(super) fn may_be_limited(&self) -> bool {
        let throttle = &*self.throttle;
        self.io.obeys_limits()
            && (!throttle.is_free.load(Relaxed) || self.io.now().0 >= throttle.reread_at_us.load(Relaxed))
    }

    pub(super) async fn wait_for_limits(&self, is_write: bool, bytes: u64) {
        let throttle = &*self.throttle;
        self.reread_limits_if_due();
        if !throttle.is_known.initialized() {
            tokio::select! {
                _ = throttle.is_known.wait() => {}
                () = self.io.sleep(FIRST_READ_TIMEOUT) => { _ = throttle.is_known.set(()); }
            }
        }
        let (mut reserved_in, mut begins_us) = (None, 0);
        loop {
            let (now_us, changes) = (self.io.now().0, throttle.changes.load(Relaxed));
            // New limits do not wait for what the old ones have planned.
            if reserved_in.replace(changes) != Some(changes) {
                begins_us = reserve(&mut throttle.state.lock().1, now_us, is_write, bytes);
            }
            if begins_us <= now_us || self.lock.is_closed() {
                return;
            }
            self.io.sleep(LOOK.min(Duration::from_micros(begins_us - now_us))).await;
            self.reread_limits_if_due();
        }
    }

    fn reread_limits_if_due(&self) {
        let (now_us, reread_at_us) = (self.io.now().0, &self.throttle.reread_at_us);
        if reread_at_us.try_update(Relaxed, Relaxed, |at_us| (at_us <= now_us).then_some(u64::MAX)).is_err() {
            return;
        }
        let (io, id, throttle) = (self.io.clone(), self.id.clone(), Arc::clone(&self.throttle));
        self.io.spawn(async move {
            match tokio::try_join!(limits(&io, None), limits(&io, Some(&id))) {
                Ok((of_pool, own)) => throttle.set(of_pool.into_iter().chain(own).collect()),
                Err(error) => {
                    tracing::debug!(%error, "cannot read the limits of an image; the last ones stay")
                }
            }
            _ = throttle.is_known.set(());
            // It may have been outdated meanwhile.
            _ = throttle.reread_at_us.compare_exchange(u64::MAX, io.now().0 + REREAD_US, Relaxed, Relaxed);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests that begin in each second if one follows the other.
    fn per_second(settings: &[(&str, u64)], is_write: bool, bytes: u64) -> [u64; 4] {
        let mut buckets =
            buckets(&settings.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect());
        let (mut counts, mut now_us) = ([0; 4], 100_000_000);
        for _ in 0..10_000 {
            now_us = now_us.max(reserve(&mut buckets, now_us, is_write, bytes));
            counts.get_mut((now_us / 1_000_000 - 100) as usize).into_iter().for_each(|count| *count += 1);
        }
        counts
    }

    #[test]
    fn the_tightest_limit_of_its_kind_holds_a_request() {
        let settings = [("iops_limit", 100), ("write_bps_limit", 1_000_000), ("read_iops_limit", 0)];
        assert_eq!(per_second(&settings, true, 4096), [110, 100, 100, 100]);
        assert_eq!(per_second(&settings, true, 100_000), [11, 10, 10, 10]);
        assert_eq!(per_second(&settings, false, 100_000), [110, 100, 100, 100]);
        assert_eq!(per_second(&[("write_iops_limit", 1)], false, 0), [10_000, 0, 0, 0]);
    }

    #[test]
    fn a_burst_lasts_for_its_seconds() {
        let settings = [("iops_limit", 100), ("iops_burst", 500), ("iops_burst_seconds", 2)];
        assert_eq!(per_second(&settings, true, 0), [550, 450, 100, 100]);
    }

    #[test]
    fn numbers_have_the_suffixes_of_ceph() {
        assert_eq!(
            ["50", "2K", "1M", "", "5x", "-1"].map(parse),
            [Some(50), Some(2_000), Some(1_000_000), None, None, None]
        );
    }
}
