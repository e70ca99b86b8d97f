//! A Ceph client's messages to an OSD, and the OSD's answers in any order.

use bytes::Bytes;
use cairn_ceph::Message;
use cairn_ceph::osd::{Connection, Effect, Placement, Standing, Work};
use cairn_core::Steady;
use cairn_types::{Epoch, PgId, SessionId};
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::{CEPH_OPS_MAX, OpOutput, OpReply, OpRequest, OpResult};
use cairn_wire::{ErrorCode, Payload};
use std::collections::BTreeSet;

const STEPS_MAX: usize = 12;

struct Primary;

impl Placement for Primary {
    fn epoch(&self) -> Epoch {
        Epoch(u32::MAX)
    }

    fn osds_changed_in(&self) -> Epoch {
        Epoch(1)
    }

    fn standing(&mut self, pg: PgId, _: Epoch) -> Standing {
        Standing::Here { hash_bits: pg.hash_bits(8) }
    }
}

struct Osd {
    connection: Connection,
    now: Steady,
    running: Vec<OpRequest>,
    unanswered: BTreeSet<u64>,
}

impl Osd {
    /// A step is a kind, a number, and two byte strings with a length of 16 bits each.
    fn step(&mut self, from: &mut Reader<'_>) -> Result<(), Malformed> {
        let (kind, number) = (from.u8()?, from.u8()?);
        let mut bytes = || from.u16().and_then(|len| from.take(len.into())).map(Bytes::copy_from_slice);
        let (front, data, at) = (bytes()?, bytes()?, usize::from(number));
        match kind % 4 {
            0 => {
                let tid = number.into();
                self.unanswered.insert(tid);
                self.connection.receive(&Message {
                    kind: 42,
                    version: 8,
                    compat: 3,
                    tid,
                    front,
                    data: vec![data],
                });
            }
            1 => self.answer(at, ErrorCode::OK, Some(OpOutput::Bytes(data))),
            2 => self.answer(at, ErrorCode::BUSY, None),
            _ => self.answer(at, ErrorCode::NOSPC, Some(OpOutput::None)),
        }
        self.settle(u64::from(kind / 4) * 20);
        Ok(())
    }

    fn answer(&mut self, at: usize, code: ErrorCode, output: Option<OpOutput>) {
        let Some(at) = at.checked_rem(self.running.len()) else { return };
        let OpRequest { request, epoch, ops, .. } = self.running.remove(at);
        let results = ops.iter().filter_map(|_| Some(OpResult { code, output: output.clone()? })).collect();
        let reply = OpReply { request, epoch, code, user_version: 1, results };
        self.connection.answered(self.now, &reply, &Payload::none());
    }

    fn settle(&mut self, after_ms: u64) {
        self.now = self.now.plus_ms(after_ms);
        while let Some(work) = self.connection.next_work(self.now, &mut Primary) {
            let Work::Request(request, payload) = work else { continue };
            let lens = request.ops.iter().map(|op| op.kind.segment_len()).filter(|len| *len > 0);
            assert!(lens.eq(payload.segments().iter().map(|segment| segment.data().len() as u64)));
            assert!(request.ops.len() <= CEPH_OPS_MAX && payload.len() <= self.connection.cost_bytes());
            assert!(self.running.iter().all(|other| other.request != request.request), "it runs twice");
            self.running.push(*request);
        }
        for effect in self.connection.drain_effects() {
            match effect {
                Effect::Send(reply) => _ = self.unanswered.remove(&reply.tid),
                Effect::Close(_) => self.unanswered.clear(),
                _ => {}
            }
        }
    }
}

/// Returns the number of requests that reached the OSD and were still unanswered after the last step.
pub fn talk(bytes: &[u8]) -> usize {
    let (now, running, unanswered) = Default::default();
    let mut osd = Osd { connection: Connection::new(SessionId(1)), now, running, unanswered };
    let mut from = Reader::new(bytes);
    // The input ends where it is cut off.
    let _ = (0..STEPS_MAX).try_for_each(|_| osd.step(&mut from));
    let running = osd.running.len();
    for _ in 0..=STEPS_MAX {
        osd.answer(0, ErrorCode::OK, Some(OpOutput::None));
        osd.settle(1_000);
    }
    assert_eq!((osd.unanswered.len(), osd.connection.cost_bytes()), (0, 0), "all is answered and released");
    running
}
