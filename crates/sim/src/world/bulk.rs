//! Clients of the `wide` profile: large objects at odd offsets, long omaps, many small objects, and any
//! operation that a client with a valid certificate can send. [`Bulk`] describes their roles.

use super::client::{Asked, fill, named, value_of};
use super::{Ev, World};
use crate::check::BlockId;
use crate::check::register::Value;
use crate::rng::Rng;
use crate::shape::Bulk;
use crate::timeline::Instant;
use bytes::Bytes;
use cairn_client::OpAnswer;
use cairn_client::core::{Event, Submit};
use cairn_crush::placement::{object_hash, stable_mod};
use cairn_types::{Epoch, ObjectId, PoolId};
use cairn_wire::op::{Op, OpFlags, OpKind, OpOutput, WatchAction};
use cairn_wire::{Payload, Segment};

/// Number of clients with a role. The others do the same as in other profiles.
pub(super) const BULK_CLIENTS: u16 = 4;
/// First number of the large objects; that of the long omaps follows.
const GIANT: u32 = 1 << 24;
const OMAP: u32 = 2 << 24;
const FIRST_CELL_OFFSET: u64 = 13;
/// Most operations in one request, as the protocol allows.
const CELLS_AT_ONCE_MAX: u64 = 64;
/// Most omap entries read in one request.
const KEYS_READ_MAX: u64 = 64;
/// Most bytes of omap entries set in one request.
const ENTRIES_BYTES_MAX: u64 = 6 << 20;
/// Time for which small objects are created before they are deleted for the same time.
const WAVE_MS: u64 = 5_000;
/// Factor by which clients that use large objects and long omaps pause longer.
const LARGE_PAUSE: u64 = 4;
/// Number of objects that the hostile client uses.
const VICTIMS: u64 = 12;

impl World {
    /// Size of a block as the checker counts them: 4 KiB, a cell, or an omap value.
    pub(super) fn block_bytes(&self, block: BlockId) -> u64 {
        match &self.shape.bulk {
            Some(bulk) if block.object >= GIANT => bulk.cell_bytes,
            _ => super::client::BLOCK_BYTES,
        }
    }

    /// Lets a client with a role send its next operation.
    pub(super) fn bulk_think(&mut self, n: u16, life: u64) {
        let (Some(bulk), Some(pool)) = (self.shape.bulk.clone(), self.pool) else { return };
        let Some(client) = self.clients.get_mut(&n) else { return };
        let is_greedy = bulk.in_flight > 6;
        let mut pause_us = client.rng.between(500, if is_greedy { 8_000 } else { 20_000 });
        if n < 2 {
            // What is large has to meet everything else, not to come often: it is most of a run's work.
            pause_us *= LARGE_PAUSE;
        }
        self.line.after_us(pause_us, Ev::ClientThink { client: n, life });
        // Large operations take long; a few of them fill the network.
        let in_flight_max = if n < 2 { bulk.in_flight.min(8) } else { bulk.in_flight };
        if client.in_flight() >= in_flight_max {
            return;
        }
        let submit = match n {
            0 => self.giant_operation(n, pool, &bulk),
            1 => self.omap_operation(n, pool, &bulk),
            2 => self.crowd_operation(n, pool, &bulk),
            _ => self.hostile_operation(n, pool),
        };
        if let Some(submit) = submit {
            self.tell_client(n, Event::Submit(submit));
        }
    }

    /// Reads some cells of a large object, or writes each of them in one request.
    fn giant_operation(&mut self, n: u16, pool: PoolId, bulk: &Bulk) -> Option<Submit<u64>> {
        let client = self.clients.get_mut(&n)?;
        let by = client.id?;
        let number = client.rng.below(u64::from(bulk.giants)) as u32;
        let first = client.rng.below(u64::from(bulk.cells));
        let most = CELLS_AT_ONCE_MAX.min(u64::from(bulk.cells) - first);
        let count = if client.rng.permille(700) { 1 } else { client.rng.between(1, most) };
        let cell = |at: u64| BlockId { object: GIANT + number, block: at as u32 };
        let offset = |at: u64| FIRST_CELL_OFFSET + at * bulk.cell_bytes;
        let sent = self.line.now();
        let (asked, ops, data) = if client.rng.permille(600) {
            let (mut writes, mut ops, mut payload) = (Vec::new(), Vec::new(), Payload::none());
            for at in first..first + count {
                let value = self.checks.write_sent(cell(at), by, sent);
                let mut bytes = Vec::with_capacity(bulk.cell_bytes as usize);
                fill(value, bulk.cell_bytes, &mut bytes);
                writes.push((cell(at), value));
                ops.push(OpKind::Write { offset: offset(at), len: bulk.cell_bytes }.into());
                Segment::new(offset(at), Bytes::from(bytes))
                    .into_iter()
                    .for_each(|bytes| payload.push(bytes));
            }
            (Asked::Write(writes), ops, payload)
        } else {
            let cells = (first..first + count).map(cell).collect();
            let read = OpKind::Read { offset: offset(first), len: count * bulk.cell_bytes };
            (Asked::Read(cells), vec![read.into()], Payload::none())
        };
        Some(client.submit(named(pool, format!("giant.{number}")), ops, data, asked, sent))
    }

    /// Reads or sets some entries of a long omap.
    fn omap_operation(&mut self, n: u16, pool: PoolId, bulk: &Bulk) -> Option<Submit<u64>> {
        let client = self.clients.get_mut(&n)?;
        let by = client.id?;
        let number = client.rng.below(u64::from(bulk.omaps)) as u32;
        let first = client.rng.below(u64::from(bulk.omap_keys));
        let left = u64::from(bulk.omap_keys) - first;
        let entry = |at: u64| BlockId { object: OMAP + number, block: at as u32 };
        let key = |at: u64| Bytes::from(format!("entry.{at:08}"));
        let sent = self.line.now();
        let (asked, op) = if client.rng.permille(500) {
            // Only a few requests set as many entries as a client may send.
            let most = if client.rng.permille(50) { u64::MAX } else { 400 };
            let fit = ENTRIES_BYTES_MAX / bulk.omap_value_bytes;
            let count = client.rng.between(1, left.min(fit).min(most));
            let (mut writes, mut entries) = (Vec::new(), Vec::new());
            for at in first..first + count {
                let value = self.checks.write_sent(entry(at), by, sent);
                let mut bytes = Vec::with_capacity(bulk.omap_value_bytes as usize);
                fill(value, bulk.omap_value_bytes, &mut bytes);
                writes.push((entry(at), value));
                entries.push((key(at), Bytes::from(bytes)));
            }
            (Asked::Write(writes), OpKind::OmapSet { entries: entries.into() })
        } else {
            let count = client.rng.between(1, left.min(KEYS_READ_MAX));
            let keys = (first..first + count).map(key).collect::<Vec<_>>().into();
            let entries = (first..first + count).map(entry).collect();
            (Asked::ReadOmap(entries), OpKind::OmapGetValsByKeys { keys })
        };
        let object = named(pool, format!("omap.{number}"));
        Some(client.submit(object, vec![op.into()], Payload::none(), asked, sent))
    }

    /// Checks the omap entries of an answer. Missing entries were never set.
    pub(super) fn omap_read(&mut self, blocks: Vec<BlockId>, answer: OpAnswer, by: Epoch, sent: Instant) {
        let now = self.now();
        let found = match answer.results.into_iter().next().map(|result| result.output) {
            Some(OpOutput::Entries { entries, .. }) => entries.into_vec(),
            _ => Vec::new(),
        };
        for block in blocks {
            let key = format!("entry.{:08}", block.block);
            let value = found.iter().find(|(name, _)| *name == key.as_bytes()).map(|(_, value)| value);
            self.checks.fence(block, by, now);
            match value.map_or(Some(Value::INITIAL), |value| value_of(value)) {
                Some(value) => self.checks.read(block, value, sent, now),
                None => self.fail(super::Kind::Safety, format!("{block:?} was read torn")),
            }
        }
    }

    /// Creates or deletes a small object, in waves. An OSD that was down meanwhile has thousands of objects
    /// to recover.
    fn crowd_operation(&mut self, n: u16, pool: PoolId, bulk: &Bulk) -> Option<Submit<u64>> {
        let (sent, pg_num) = (self.line.now(), self.shape.pg_num);
        let client = self.clients.get_mut(&n)?;
        let number = client.rng.below(u64::from(bulk.crowd)) as u32;
        let object = crowded(pool, number, pg_num, bulk.crowd_groups);
        let is_ebb = (sent.0 / 1_000 / WAVE_MS) % 2 == 1;
        let (op, data) = if is_ebb {
            (OpKind::Delete, Payload::none())
        } else {
            let len = client.rng.between(1, 100);
            (OpKind::WriteFull { len }, Payload::of(0, Bytes::from(vec![number as u8; len as usize])))
        };
        Some(client.submit(object, vec![op.into()], data, Asked::Ballast, sent))
    }

    /// Sends a request of random operations, with any arguments that the protocol can express.
    fn hostile_operation(&mut self, n: u16, pool: PoolId) -> Option<Submit<u64>> {
        let sent = self.line.now();
        let client = self.clients.get_mut(&n)?;
        let rng = &mut client.rng;
        let object = named(pool, format!("victim.{}", rng.below(VICTIMS)));
        let count = if rng.permille(800) { rng.between(1, 4) } else { rng.between(1, 64) };
        let (mut ops, mut payload) = (Vec::new(), Payload::none());
        for _ in 0..count {
            let kind = hostile_op(rng);
            if kind.segment_len() > 0 {
                let bytes = Bytes::from(vec![7; kind.segment_len() as usize]);
                Segment::new(0, bytes).into_iter().for_each(|bytes| payload.push(bytes));
            }
            ops.push(Op { kind, fail_ok: rng.permille(500) });
        }
        let flags = OpFlags(rng.below(4) as u32);
        let submit = client.submit(object, ops, payload, Asked::Anything, sent);
        Some(Submit { flags, ..submit })
    }
}

/// A small object in one of the first `groups` groups. Names are tried until one maps there.
fn crowded(pool: PoolId, number: u32, pg_num: u32, groups: u32) -> ObjectId {
    let names = (0..).map(|salt: u32| format!("crowd.{number}.{salt}"));
    let falls_there = |name: &String| stable_mod(object_hash("", "", name), pg_num) < groups;
    named(pool, names.into_iter().find(falls_there).unwrap_or_default())
}

/// A number as a hostile client chooses it: small, near a limit, or near the largest.
fn hostile_number(rng: &mut Rng) -> u64 {
    match rng.below(6) {
        0 => rng.below(16),
        1 => rng.below(20_000),
        2 => (1 << rng.below(64)) - rng.below(2),
        3 => (15 << 20) - rng.below(3) + rng.below(3),
        4 => u64::MAX - rng.below(3),
        _ => rng.below(8 << 20),
    }
}

fn hostile_bytes(rng: &mut Rng) -> Bytes {
    let len = match rng.below(20) {
        0 => 70_000,
        1 => 64 << 10,
        2 => 1_025,
        3..=5 => rng.below(2_000),
        _ => rng.below(40),
    };
    let byte = [0, b'a', 0xff, b'_'][rng.below(4) as usize];
    Bytes::from(vec![byte; len as usize])
}

/// Arguments of object class methods: numbers and strings in the encoding that most methods expect.
fn hostile_input(rng: &mut Rng) -> Bytes {
    let mut input = Vec::new();
    for _ in 0..rng.below(6) {
        match rng.below(4) {
            0 => input.extend_from_slice(&hostile_number(rng).to_le_bytes()),
            1 => input.push(rng.next() as u8),
            2 => input.extend_from_slice(&(hostile_number(rng) as u32).to_le_bytes()),
            _ => {
                let text = hostile_bytes(rng);
                input.extend_from_slice(&(text.len() as u32).to_le_bytes());
                input.extend_from_slice(&text);
            }
        }
    }
    input.into()
}

/// Methods that change much, or need much memory.
const METHODS: [(&str, &str); 16] = [
    ("rbd", "create"),
    ("rbd", "set_size"),
    ("rbd", "set_id"),
    ("rbd", "dir_add_image"),
    ("rbd", "dir_rename_image"),
    ("rbd", "dir_list"),
    ("rbd", "metadata_set"),
    ("rbd", "metadata_remove"),
    ("rbd", "metadata_list"),
    ("rbd", "object_map_save"),
    ("rbd", "object_map_resize"),
    ("rbd", "object_map_update"),
    ("rbd", "trash_add"),
    ("rbd", "trash_list"),
    ("lock", "lock"),
    ("lock", "unlock"),
];

fn hostile_op(rng: &mut Rng) -> OpKind {
    let (offset, len) = (hostile_number(rng), hostile_number(rng));
    // A request must carry the data that its operations announce.
    let sent = len % [10, 5_000, 300_000][rng.below(3) as usize];
    let name = |rng: &mut Rng| "x".repeat(rng.below(260) as usize);
    match rng.below(32) {
        0 => OpKind::Stat,
        1 => OpKind::Read { offset, len },
        2 => OpKind::SparseRead { offset, len },
        3 => OpKind::Create { exclusive: rng.permille(300) },
        4 | 5 => OpKind::Write { offset, len: sent },
        6 => OpKind::WriteFull { len: sent },
        7 => OpKind::Append { len: sent },
        8 => OpKind::Zero { offset, len },
        9 => OpKind::Truncate { size: len },
        10 => OpKind::Delete,
        11 => OpKind::SetAllocHint { object_len: offset, write_len: len },
        12 => OpKind::CompareExtent { offset, len: sent },
        13 => OpKind::AssertVersion { version: len },
        14 => OpKind::GetXattrs,
        15 | 16 => OpKind::SetXattr { name: name(rng), value: hostile_bytes(rng) },
        17 => OpKind::RemoveXattr { name: name(rng) },
        18 => OpKind::OmapGetKeys { after: hostile_bytes(rng), max: len as u32 },
        19 => OpKind::OmapGetVals { after: hostile_bytes(rng), prefix: hostile_bytes(rng), max: len as u32 },
        20 | 21 => {
            let count = [3, 300][rng.below(2) as usize];
            let entries: Vec<_> =
                (0..rng.below(count)).map(|_| (hostile_bytes(rng), hostile_bytes(rng))).collect();
            OpKind::OmapSet { entries: entries.into() }
        }
        22 => OpKind::OmapRemoveRange { first: hostile_bytes(rng), end: hostile_bytes(rng) },
        23 => OpKind::OmapClear,
        24 => OpKind::OmapSetHeader { value: hostile_bytes(rng) },
        25 => OpKind::ListWatchers,
        26 => OpKind::Watch { cookie: offset, action: WatchAction::Ping },
        _ => {
            let (class, method) = METHODS[rng.below(METHODS.len() as u64) as usize];
            OpKind::Call { class: class.into(), method: method.into(), input: hostile_input(rng) }
        }
    }
}
