//! The client of the `coded` profile. It changes objects of many stripes in blocks, sectors and bytes, under snapshots,
//! and compares each read and each difference with a model.

use super::ageing::GUEST;
use super::client::{Asked, bytes_of, named};
use super::operator::POOL;
use super::{Ev, Kind, World};
use crate::rng::Rng;
use bytes::Bytes;
use cairn_client::core::{Event, Submit};
use cairn_client::{OpAnswer, OpError};
use cairn_mon_api::{PoolCommand, Request};
use cairn_types::{ObjectId, SnapId};
use cairn_wire::op::{OpFlags, OpKind, OpOutput, SnapContext};
use cairn_wire::{ErrorCode, Payload};
use std::collections::BTreeMap;
use std::sync::Arc;

const OBJECTS: usize = 3;
const OBJECT_BYTES: u64 = 192 << 10;
const SNAPSHOTS_MAX: usize = 4;

type Disk = [Vec<u8>; OBJECTS];

/// An operation on an object, as it is or was at a snapshot.
#[derive(Clone, Debug)]
pub(super) struct Deed {
    pub object: usize,
    pub snap: SnapId,
    pub op: OpKind,
    pub data: Bytes,
    pub is_bulk: bool,
}

/// The model. Only one operation is in flight, until the reads at the end.
#[derive(Default)]
pub(super) struct Verifier {
    head: Disk,
    snaps: BTreeMap<SnapId, Disk>,
    pub seq: u64,
    pub operations: u64,
    /// How often everything was read since the faults ended.
    rounds: u8,
    /// Whether a test gives the operations.
    pub is_scripted: bool,
    /// The answer to the last [`Asked::Scripted`].
    #[cfg(test)]
    pub scripted_answer: Option<Result<OpAnswer, OpError>>,
    /// Whether a test wants OSDs that start from now on to trim their logs early.
    pub has_short_logs: bool,
    /// The last digest of the mgr in a scripted run.
    pub digest: cairn_types::Digest,
    /// Pages of objects that primaries have listed, and blocks that they have read from shards.
    pub scans: u64,
    pub shard_blocks_read: usize,
    /// Requests of scrubs to holders.
    pub shard_sums: u64,
}

impl Verifier {
    fn draw(&self, rng: &mut Rng) -> Deed {
        let (object, unit) =
            (rng.below(OBJECTS as u64) as usize, [4_096, 4_096, 4_096, 512, 37][rng.below(5) as usize]);
        let most = if rng.permille(100) { 32 } else { 3 };
        let len = rng.between(1, most) * unit;
        let offset = rng.below((OBJECT_BYTES - len) / unit) * unit;
        let snaps: Vec<SnapId> = self.snaps.keys().copied().chain([SnapId::HEAD]).collect();
        let [old, new] = [0; 2].map(|_| snaps[rng.below(snaps.len() as u64) as usize]);
        let (mut snap, mut data) = (SnapId::HEAD, Vec::new());
        let op = match rng.below(200) {
            0..=2 => OpKind::Delete,
            3..=5 if old != snap => OpKind::Rollback { snap: old },
            6..=9 => OpKind::Truncate { size: OBJECT_BYTES - offset / 2 },
            10..=29 => OpKind::Zero { offset, len },
            30..=35 => {
                data = slice(&self.head[object], offset, len).to_vec();
                data.resize(len as usize, 0);
                OpKind::CompareExtent { offset, len }
            }
            draw @ 36..=109 => {
                snap = new;
                match draw {
                    ..=55 => OpKind::Diff { since: if old < new { old } else { SnapId(0) } },
                    56..=70 => OpKind::SparseRead { offset, len: 8 * len },
                    _ => OpKind::Read { offset, len: 2 * len },
                }
            }
            _ => {
                // Zeros, data that compresses, and data that does not.
                let mask = [0, 0xff, 0xff, u64::MAX, u64::MAX][rng.below(5) as usize];
                data = (0..len.div_ceil(8))
                    .flat_map(|_| (rng.next() & mask).to_le_bytes())
                    .take(len as usize)
                    .collect();
                OpKind::Write { offset, len }
            }
        };
        Deed { object, snap, op, data: data.into(), is_bulk: object > 0 }
    }

    fn content(&self, object: usize, snap: SnapId) -> &[u8] {
        if snap == SnapId(0) { &[] } else { &self.snaps.get(&snap).unwrap_or(&self.head)[object] }
    }

    /// Applies a change, or returns whether an answer is right.
    fn take(&mut self, Deed { object, snap, op, data, .. }: &Deed, answer: &OpAnswer) -> bool {
        let (mut own, got) = (self.content(*object, *snap).to_vec(), bytes_of(&answer.data));
        match (op, answer.results.first().map(|result| &result.output)) {
            (OpKind::Write { offset, .. }, _) => put(&mut own, *offset, data),
            (OpKind::Zero { offset, len }, _) => {
                own.iter_mut().skip(*offset as usize).take(*len as usize).for_each(|byte| *byte = 0)
            }
            (OpKind::Truncate { size }, _) => own.resize(*size as usize, 0),
            (OpKind::Delete, _) => own.clear(),
            (OpKind::Rollback { snap }, _) => own = self.content(*object, *snap).to_vec(),
            (OpKind::CompareExtent { .. }, _) => {}
            (OpKind::Read { offset, len }, _) => return got == slice(&own, *offset, *len),
            (OpKind::SparseRead { offset, len }, Some(OpOutput::Extents(extents))) => {
                let mut dense = vec![0; own.len()];
                extents
                    .iter()
                    .zip(answer.data.segments())
                    .for_each(|((at, _), part)| put(&mut dense, *at, part.data()));
                return slice(&dense, *offset, *len) == slice(&own, *offset, *len);
            }
            (OpKind::Diff { since }, Some(OpOutput::Diff(diff))) => {
                let mut copy = self.content(*object, *since).to_vec();
                [&mut copy, &mut own].into_iter().for_each(|bytes| bytes.resize(OBJECT_BYTES as usize, 0));
                diff.zeros.iter().for_each(|(at, len)| put(&mut copy, *at, &vec![0; *len as usize]));
                diff.data.iter().for_each(|(at, len)| put(&mut copy, *at, slice(&own, *at, *len)));
                return copy == own;
            }
            _ => return false,
        }
        self.head[*object] = own;
        true
    }
}

fn slice(bytes: &[u8], offset: u64, len: u64) -> &[u8] {
    &bytes[bytes.len().min(offset as usize)..bytes.len().min((offset + len) as usize)]
}

fn put(bytes: &mut Vec<u8>, offset: u64, data: &[u8]) {
    bytes.resize(bytes.len().max(offset as usize + data.len()), 0);
    bytes[offset as usize..][..data.len()].copy_from_slice(data);
}

impl World {
    pub(super) fn verifier_think(&mut self, life: u64) {
        let (Some(pool), Some(client)) = (self.pool, self.clients.get_mut(&GUEST)) else { return };
        // Bursts meet the folds that they cause, and pauses let those finish.
        let most_us = if client.rng.permille(30) { 1_500_000 } else { 8_000 };
        self.line.after_us(client.rng.between(200, most_us), Ev::ClientThink { client: GUEST, life });
        let (model, numbered) = (&mut self.verifier, client.pool(pool).map_or(0, |pool| pool.snap_seq.0));
        if client.in_flight() > 0 {
            return;
        }
        if model.seq < numbered {
            model.seq = numbered;
            model.snaps.insert(SnapId(numbered), model.head.clone());
            return;
        }
        if model.is_scripted {
            return;
        }
        if model.snaps.len() > SNAPSHOTS_MAX {
            let gone = *model
                .snaps
                .keys()
                .nth(client.rng.below(SNAPSHOTS_MAX as u64) as usize)
                .expect("there are more");
            model.snaps.remove(&gone);
            self.remove_snap(gone);
        } else if client.rng.permille(25) {
            self.demand(Request::Pool(PoolCommand::NextSnap { name: POOL.into() }));
        } else {
            let deed = model.draw(&mut client.rng);
            self.submit_verified(deed);
        }
    }

    pub(super) fn submit_verified(&mut self, deed: Deed) {
        let (Some(pool), Some(client)) = (self.pool, self.clients.get_mut(&GUEST)) else { return };
        let object = ObjectId { snap: deed.snap, ..named(pool, format!("disk.{}", deed.object)) };
        let data = match deed.op {
            OpKind::Write { offset, .. } | OpKind::CompareExtent { offset, .. } => {
                Payload::of(offset, deed.data.clone())
            }
            _ => Payload::none(),
        };
        let snaps = SnapContext {
            seq: self.verifier.seq,
            ids: self.verifier.snaps.keys().rev().copied().collect(),
            since: 0,
        };
        let flags = if deed.is_bulk { OpFlags::BULK } else { OpFlags::default() };
        let submit =
            client.submit(object, vec![deed.op.clone().into()], data, Asked::Verified(deed), self.line.now());
        self.tell_client(GUEST, Event::Submit(Submit { snaps: Some(Arc::new(snaps)), flags, ..submit }));
    }

    pub(super) fn verifier_answer(&mut self, deed: Deed, result: Result<OpAnswer, OpError>) {
        self.verifier.operations += 1;
        let is_right = match &result {
            Ok(answer) => self.verifier.take(&deed, answer),
            Err(OpError::Code { code: ErrorCode::NOENT, .. }) => {
                self.verifier.content(deed.object, deed.snap).is_empty()
            }
            // A rotten replica may have been the only one that was up.
            Err(OpError::Code { code: ErrorCode::IO, .. }) => {
                !self.calm && self.osds.values().any(|node| node.hurt)
            }
            Err(_) => false,
        };
        if !is_right {
            let (Deed { object, snap, op, .. }, result) = (deed, result.map(|answer| answer.results));
            self.fail(
                Kind::Safety,
                format!("{op:?} of disk.{object} at {snap:?} differs from the model: {result:?}"),
            );
        }
    }

    /// When the cluster is at rest: destroys as many disks as the code and the replicas allow, and reads everything
    /// during the rebuild. Then the same again, which decodes from rebuilt shards.
    pub(super) fn lose_disks_and_verify(&mut self) -> Option<String> {
        (self.shape.verifies && self.verifier.rounds < 2).then_some(())?;
        self.verifier.rounds += 1;
        let code = self.checks.newest_map()?.pools.get(&self.pool?)?.coding.code;
        let mut osds: Vec<_> = self.osds.keys().copied().collect();
        self.rng_disk.shuffle(&mut osds);
        osds.sort_by_key(|osd| !self.osds[osd].hurt);
        osds.into_iter()
            .take(code.map_or(0, |code| code.parity.min(2).into()))
            .for_each(|osd| self.replace_disk(osd));
        self.verify_everything();
        Some("the guest reads everything".to_owned())
    }

    pub(super) fn verify_everything(&mut self) {
        for snap in self.verifier.snaps.keys().copied().chain([SnapId::HEAD]).collect::<Vec<_>>() {
            for object in 0..OBJECTS {
                self.submit_verified(Deed {
                    object,
                    snap,
                    op: OpKind::Read { offset: 0, len: OBJECT_BYTES },
                    data: Bytes::new(),
                    is_bulk: false,
                });
            }
        }
    }
}
