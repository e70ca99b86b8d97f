//! One owner, whose I/O ends when the test says so.

use crate::initiator::*;
use bytes::BytesMut;
use cairn_core::kit::Rng;
use cairn_core::{Core, Now};
use cairn_iscsi::pdu::{Digests, FINAL, Header, Pdu, field, opcode};
use cairn_iscsi::scsi::Reservations;
use cairn_iscsi::target::{Effect, End, Event, Io, Outcome, SessionId, Target, TaskId};
use std::collections::BTreeMap;

struct Bench {
    target: Target,
    now: Now,
    numbers: BTreeMap<SessionId, u32>,
    running: Vec<(TaskId, Io)>,
    sent: Vec<(SessionId, Pdu)>,
    closed: Vec<(SessionId, End)>,
}

impl Bench {
    /// Sessions 1 and 2 of the initiators `a` and `b`, without unit attentions.
    fn new() -> Bench {
        let (now, numbers, running, sent, closed) = Default::default();
        let mut bench = Bench { target: Target::new("iqn.t".into()), now, numbers, running, sent, closed };
        bench.handle(Event::Added { lun: 0, identifier: [6; 16], physical_4k: false });
        bench.handle(Event::Opened { lun: 0, size: 1 << 30, reservations: Reservations::default() });
        bench.pass(1_100);
        bench.log_in(1, "a", 0);
        bench.log_in(2, "b", 0);
        bench
    }

    fn log_in(&mut self, session: SessionId, initiator: &str, path: u8) {
        self.handle(Event::LoggedIn(session, agreed(initiator, path)));
        assert_eq!(self.ask(session, &read(0, 0)).unwrap().sense, [UNIT_ATTENTION, 0x29, 0]);
    }

    fn pass(&mut self, ms: u64) {
        self.now.steady = self.now.steady.plus_ms(ms);
        self.handle(Event::Tick);
    }

    fn handle(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.target.handle(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send(session, pdu) => self.sent.push((session, pdu)),
                Effect::Close(session, end) => self.closed.push((session, end)),
                Effect::Io(task, _, Io::Save(_)) => self.handle(Event::Done(task, Outcome::Done)),
                Effect::Io(task, _, io) => self.running.push((task, io)),
                Effect::Confirm(lun, at) => self.handle(Event::Confirmed(lun, at)),
            }
        }
    }

    fn pdu(&mut self, session: SessionId, command: &Command) -> Pdu {
        let number = self.numbers.entry(session).or_default();
        *number += 1;
        command.pdu(*number - 1)
    }

    /// Returns the reply if it needs no I/O.
    fn ask(&mut self, session: SessionId, command: &Command) -> Option<Reply> {
        let pdu = self.pdu(session, command);
        let tag = pdu.header.task_tag();
        self.handle(Event::Received(session, pdu));
        let at = self
            .sent
            .iter()
            .position(|(to, pdu)| *to == session && Reply::of(pdu).is_some_and(|it| it.tag == tag))?;
        Reply::of(&self.sent.remove(at).1)
    }

    fn manage(&mut self, session: SessionId, function: u8, tag: u32) {
        let header =
            Header::new(0x40 | opcode::MANAGEMENT, FINAL | function, 999).with(field::REFERENCED_TAG, tag);
        self.handle(Event::Received(session, Pdu::bare(header)));
    }

    fn complete(&mut self, outcome: Outcome) {
        let (task, _) = self.running.remove(0);
        self.handle(Event::Done(task, outcome));
    }

    /// Session, opcode and status of what was sent since the last call.
    fn take_sent(&mut self) -> Vec<(SessionId, u8, u8)> {
        self.sent.drain(..).map(|(session, pdu)| (session, pdu.header.opcode(), pdu.header.0[3])).collect()
    }
}

#[test]
fn an_abort_is_answered_only_when_its_write_has_ended() {
    let mut bench = Bench::new();
    bench.ask(1, &write(0, block_of(1)));
    bench.ask(1, &write(0, block_of(2)));
    bench.manage(1, 1, 2);
    assert_eq!(bench.take_sent(), [(1, opcode::MANAGEMENT_RESPONSE, 0)], "the second one has not begun");
    bench.manage(1, 1, 1);
    assert_eq!(bench.take_sent(), []);
    bench.complete(Outcome::Done);
    assert_eq!((bench.take_sent(), bench.running.len()), (vec![(1, opcode::MANAGEMENT_RESPONSE, 0)], 0));
}

#[test]
fn a_reset_ends_the_tasks_and_the_plain_reservation_of_others() {
    let mut bench = Bench::new();
    bench.ask(1, &Command { cdb: vec![0x16], data: Vec::new(), room: 0 });
    assert_eq!(bench.ask(2, &read(0, 1)).unwrap().status, CONFLICT);
    bench.ask(1, &write(0, block_of(1)));
    bench.manage(2, 5, 0);
    bench.complete(Outcome::Done);
    assert_eq!(bench.take_sent(), [(1, opcode::RESPONSE, ABORTED), (2, opcode::MANAGEMENT_RESPONSE, 0)]);
    assert_eq!(bench.ask(2, &read(0, 0)).unwrap().sense, [UNIT_ATTENTION, 0x29, 3]);
    assert_eq!(bench.ask(2, &read(0, 0)).unwrap().status, GOOD);
}

#[test]
fn the_write_of_a_failed_path_lands_before_all_that_follows() {
    let mut bench = Bench::new();
    bench.log_in(3, "a", 1);
    bench.ask(1, &write(0, block_of(1).repeat(8)));
    bench.handle(Event::Disconnected(1));
    bench.ask(3, &write(7, block_of(2)));
    bench.handle(Event::LoggedIn(4, agreed("a", 0)));
    assert_eq!((bench.ask(4, &read(100, 1)), bench.running.len()), (None, 1));
    bench.complete(Outcome::Done);
    assert_eq!(bench.take_sent(), [(4, opcode::RESPONSE, CHECK_CONDITION)]);
    assert_eq!(bench.running[0].1, Io::Write { offset: 7 * 512, data: block_of(2).into() });
}

#[test]
fn a_command_that_hangs_is_a_stall_but_a_queue_that_moves_or_a_limit_is_not() {
    let stalled_ms = |bench: &mut Bench, limit_s| {
        let since = bench.target.stalled_since(|_| std::time::Duration::from_secs(limit_s));
        since.map_or(0, |since| bench.now.steady.ms_since(since))
    };
    let mut bench = Bench::new();
    for block in 0..8 {
        bench.ask(1, &write(block, block_of(1)));
    }
    for _ in 0..7 {
        assert_eq!(stalled_ms(&mut bench, 0), 0);
        bench.pass(500);
        bench.complete(Outcome::Done);
    }
    // The last one hangs, on a disk that is always 2 s behind its limit.
    for turn in 0..10_u64 {
        assert_eq!(stalled_ms(&mut bench, 2), (500 * turn).saturating_sub(2_000));
        bench.pass(500);
        bench.ask(2, &write(100, block_of(2)));
        bench.running.swap(0, 1);
        bench.complete(Outcome::Done);
    }
    bench.complete(Outcome::Done);
    assert_eq!(stalled_ms(&mut bench, 2), 0);
}

#[test]
fn a_resize_a_new_lun_and_a_full_pool_have_their_senses() {
    let mut bench = Bench::new();
    bench.handle(Event::Resized(0, 2 << 30));
    bench.handle(Event::Added { lun: 1, identifier: [7; 16], physical_4k: false });
    for session in [1, 2] {
        let senses = [(); 3].map(|()| bench.ask(session, &read(3 << 20, 0)).unwrap().sense);
        assert_eq!(senses, [[UNIT_ATTENTION, 0x2a, 9], [UNIT_ATTENTION, 0x3f, 0x0e], [0; 3]]);
    }
    bench.ask(1, &write(0, block_of(1)));
    bench.complete(Outcome::NoSpace);
    assert_eq!(Reply::of(&bench.sent[0].1).unwrap().sense, [7, 0x27, 7]);
}

#[test]
fn ranges_of_an_unmap_that_touch_are_discarded_as_one() {
    let (mut bench, mut data) = (Bench::new(), vec![0, 86, 0, 80, 0, 0, 0, 0]);
    for (block, count) in [(20_u64, 4_u32), (3, 5), (0, 3), (21, 1), (9, 0)] {
        data.extend([&block.to_be_bytes()[..], &count.to_be_bytes(), &[0; 4]].concat());
    }
    bench.ask(1, &Command { cdb: vec![0x42, 0, 0, 0, 0, 0, 0, 0, 88], data, room: 0 });
    let mut discarded = Vec::new();
    while let Some((_, Io::Discard { offset, len })) = bench.running.first() {
        discarded.push((offset / 512, len / 512));
        bench.complete(Outcome::Done);
    }
    assert_eq!((discarded, Reply::of(&bench.sent[0].1).unwrap().status), (vec![(20, 4), (0, 8)], GOOD));
}

#[test]
fn a_session_that_does_not_read_holds_little_memory_and_ends() {
    let mut bench = Bench::new();
    for _ in 0..1_000 {
        bench.ask(1, &read(0, 8192));
    }
    assert_eq!(bench.running.len(), 4);
    bench.handle(Event::Congested(1, true));
    (0..4).for_each(|_| bench.complete(Outcome::Data(vec![vec![0; 4 << 20].into()])));
    assert_eq!(bench.running, []);
    for _ in 0..6 {
        bench.pass(5_000);
        assert_eq!(bench.ask(2, &read(0, 0)).unwrap().status, GOOD);
    }
    assert_eq!(bench.closed, [(1, End::Silent)]);
}

#[test]
fn a_write_that_waits_for_its_data_blocks_nobody_and_is_aborted_by_a_preemption() {
    let mut bench = Bench::new();
    for (session, action, key, other) in [(1, REGISTER, 0, 1), (2, REGISTER, 0, 2), (1, RESERVE, 1, 0)] {
        assert_eq!(bench.ask(session, &reserve_out(action, key, other)).unwrap().status, GOOD);
    }
    let without_data = Pdu::bare(bench.pdu(1, &write(0, block_of(1))).header);
    bench.handle(Event::Received(1, without_data));
    let transfer = bench.sent.remove(0).1.header;
    assert_eq!(bench.ask(2, &reserve_out(PREEMPT_AND_ABORT, 2, 1)).unwrap().status, GOOD);
    assert_eq!(bench.take_sent(), [(1, opcode::RESPONSE, ABORTED)]);
    let header = Header::new(opcode::DATA_OUT, FINAL, transfer.task_tag());
    let header = header.with(field::TRANSFER_TAG, transfer.word(field::TRANSFER_TAG));
    bench.handle(Event::Received(1, Pdu { header, data: block_of(1).into() }));
    assert_eq!((bench.running.len(), bench.closed.len()), (0, 0));
    assert_eq!(bench.ask(1, &write(0, block_of(1))).unwrap().sense, [UNIT_ATTENTION, 0x2a, 5]);
    assert_eq!(bench.ask(1, &write(0, block_of(1))).unwrap().status, CONFLICT);
}

/// Requests of both sessions of the fuzz target. `CAIRN_GOLDEN=write` makes them its seed.
fn sample() -> Vec<u8> {
    let plain = |cdb: &[u8], data: &[u8]| Command { cdb: cdb.to_vec(), data: data.to_vec(), room: 255 };
    let commands = [
        read(0, 0),
        plain(&[0x12, 1, 0x83, 0, 255], &[]),
        plain(&[0x1a, 0, 0x3f, 0, 255], &[]),
        plain(&[0xa3, 0x0c, 0x82, 0x9e, 0, 0x10, 0, 0, 0, 255], &[]),
        plain(&[0x9e, 0x12, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 255], &[]),
        plain(
            &[0x42, 0, 0, 0, 0, 0, 0, 0, 24],
            &[0, 22, 0, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 9, 0, 0, 0, 0],
        ),
        reserve_out(REGISTER, 0, 1),
        reserve_out(RESERVE, 1, 0),
        write(1, block_of(1)),
        read(1, 20),
        reserve_out(PREEMPT_AND_ABORT, 1, 1),
        read_keys(),
        compare_and_write(1, 0, 1),
    ];
    let mut out = BytesMut::new();
    let login = Header::new(0x40 | opcode::LOGIN, 0x81, 0);
    let keys = "InitiatorName=a\0TargetName=target\0AuthMethod=CHAP\0";
    let mut discovery =
        Vec::from_iter([keys, "CHAP_A=5\0", "CHAP_N=a\0CHAP_R=0x1\0"].map(|keys| (login, keys)));
    discovery.push((
        Header::new(0x40 | opcode::TEXT, FINAL, 0).with(field::TRANSFER_TAG, u32::MAX),
        "SendTargets=All\0",
    ));
    for (header, keys) in discovery {
        Pdu { header, data: keys.into() }.put(Digests::default(), &mut out);
    }
    for (number, command) in commands.iter().enumerate() {
        for session in 0..2 {
            let Pdu { header, data } = command.pdu(number as u32);
            Pdu { header: header.with_byte(2, session).with_byte(3, session), data }
                .put(Digests::default(), &mut out);
        }
    }
    Pdu::bare(Header::new(0x40 | opcode::MANAGEMENT, FINAL | 5, 99)).put(Digests::default(), &mut out);
    out.to_vec()
}

#[test]
fn mutants_of_requests_pass_the_fuzz_target() {
    let (sample, seed) =
        (sample(), concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/seeds/iscsi_initiator/sessions"));
    if std::env::var("CAIRN_GOLDEN").is_ok_and(|value| value == "write") {
        std::fs::write(seed, &sample).unwrap();
    }
    assert!(std::fs::read(seed).unwrap() == sample, "the seed differs: run with CAIRN_GOLDEN=write");
    for seed in cairn_core::kit::seeds::range(0..2_000) {
        let (mut rng, mut mutant) = (Rng::new(seed), sample.clone());
        for _ in 0..rng.below(24) {
            mutant[rng.below(sample.len() as u64) as usize] =
                if rng.one_in(2) { rng.below(8) } else { rng.next() } as u8;
        }
        cairn_iscsi::fuzzing::initiator(&mutant);
    }
}
