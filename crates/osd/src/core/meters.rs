//! The load by client and image, for the next report.

use super::ConnId;
use super::client::Op;
use super::space::admission::IMAGE_DATA_PREFIX;
use crate::object::Sender;
use cairn_core::Steady;
use cairn_types::{ClientKey, LoadPart, LoadReport, PoolId, Transfers};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Meters from which on further images count only for their pool and client.
const METERS_MAX: usize = 8_192;
/// Longest namespace or id of an image that is counted. Clients choose them.
const NAME_LEN_MAX: usize = 128;
/// What follows the image's id in the name of its objects: a dot and 16 digits.
const SUFFIX_LEN: usize = 17;

#[derive(Clone, Debug)]
struct Meter {
    conn: ConnId,
    pool: PoolId,
    namespace: String,
    /// Empty for objects of no image.
    image: String,
    sender: Arc<Sender>,
    reads: Transfers,
    writes: Transfers,
}

/// Positions of meters by namespace and image.
type ByImage = BTreeMap<String, BTreeMap<String, usize>>;

#[derive(Clone, Debug)]
pub(super) struct Meters {
    since: Steady,
    all: Vec<Meter>,
    index: BTreeMap<(ConnId, PoolId), ByImage>,
    /// Position of the one that was used last.
    last: usize,
}

impl Meters {
    pub fn new(since: Steady) -> Meters {
        Meters { since, all: Vec::new(), index: BTreeMap::new(), last: 0 }
    }

    /// The reads and the writes among which an operation counts.
    #[inline]
    pub fn of(&mut self, conn: ConnId, op: &Op) -> [&mut Transfers; 2] {
        let object = &op.request.object;
        let rest = object.name.strip_prefix(IMAGE_DATA_PREFIX);
        let image = rest.and_then(|rest| rest.get(..rest.len().checked_sub(SUFFIX_LEN)?)).unwrap_or_default();
        let is_last = self.all.get(self.last).is_some_and(|last| {
            // Comparing two empty strings would still be a call.
            let is_namespace = last.namespace.is_empty() && object.namespace.is_empty()
                || last.namespace == object.namespace;
            last.conn == conn && last.pool == op.pgid.pool && is_namespace && last.image == image
        });
        if !is_last {
            self.last = self.find(conn, op, image);
        }
        let meter = &mut self.all[self.last];
        [&mut meter.reads, &mut meter.writes]
    }

    #[inline(never)]
    fn find(&mut self, conn: ConnId, op: &Op, image: &str) -> usize {
        let (pool, namespace) = (op.pgid.pool, op.request.object.namespace.as_str());
        let known = self.index.entry((conn, pool)).or_default();
        let position = |namespace: &str, image: &str| known.get(namespace)?.get(image).copied();
        if let Some(at) = position(namespace, image) {
            return at;
        }
        let is_counted = !image.is_empty()
            && image.len().max(namespace.len()) <= NAME_LEN_MAX
            && self.all.len() < METERS_MAX;
        if let Some(at) = position("", "").filter(|_| !is_counted) {
            return at;
        }
        let (namespace, image) =
            if is_counted { (namespace.to_owned(), image.to_owned()) } else { Default::default() };
        known.entry(namespace.clone()).or_default().insert(image.clone(), self.all.len());
        let (sender, (reads, writes)) = (op.sender.clone(), Default::default());
        self.all.push(Meter { conn, pool, namespace, image, sender, reads, writes });
        self.all.len() - 1
    }

    /// Returns the busiest meters, and the sum of the others for each pool. Then begins anew.
    pub fn take_report(&mut self, now: Steady, parts_max: usize) -> LoadReport {
        let Meters { since, mut all, .. } = std::mem::replace(self, Meters::new(now));
        all.sort_by_cached_key(|meter| Reverse(meter.reads.cost().saturating_add(meter.writes.cost())));
        let mut rest = BTreeMap::<PoolId, [Transfers; 2]>::new();
        for meter in all.split_off(parts_max.min(all.len())) {
            let [reads, writes] = rest.entry(meter.pool).or_default();
            reads.merge(&meter.reads, 1);
            writes.merge(&meter.writes, 1);
        }
        let listed =
            all.into_iter().map(|Meter { pool, namespace, image, sender, reads, writes, .. }| LoadPart {
                pool,
                image: (!image.is_empty()).then_some((namespace, image)),
                client: Some(client_key(&sender)),
                reads,
                writes,
            });
        let sums = rest.into_iter().map(|(pool, [reads, writes])| LoadPart {
            pool,
            image: None,
            client: None,
            reads,
            writes,
        });
        LoadReport { span_ms: now.ms_since(since), parts: listed.chain(sums).collect() }
    }
}

pub(super) fn client_key(sender: &Sender) -> ClientKey {
    let host = sender.host.as_ref().map_or_else(|| sender.addr.socket.ip().to_string(), ToString::to_string);
    ClientKey { entity: sender.entity.clone(), host, session: sender.client }
}
