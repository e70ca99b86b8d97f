//! The body of the fuzz target: bytes from an initiator, before and after its login.

use crate::Credentials;
use crate::discovery::Discovery;
use crate::login::{Agreed, Directory, Login, Route, Step};
use crate::pdu::{DATA_LEN_MAX, Decoded, Digests, Pdu};
use crate::scsi::Reservations;
use crate::target::{Effect, Event, Io, Outcome, Target};
use bytes::BytesMut;
use cairn_core::{Core, Now};
use std::collections::VecDeque;
use std::net::SocketAddr;

const SIZE: u64 = 1 << 20;

struct One;

impl Directory for One {
    fn credentials(&self, _: &str) -> Option<Credentials> {
        Some(Credentials { secret: "of the initiator".into(), target_secret: "of the target".into() })
    }

    fn route(&self, _: &str, _: &str) -> Route {
        Route::Here
    }

    fn targets(&self, _: &str) -> Vec<String> {
        vec!["target".into()]
    }

    fn portals(&self) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], 3260).into()]
    }
}

/// Nothing panics, nobody logs in without the secret, I/O stays within the disk, and every task ends.
pub fn initiator(bytes: &[u8]) {
    _ = Reservations::decode(&[&[0; 16], bytes].concat(), &[0; 16]);
    _ = Pdu::decode(&mut bytes.into(), Digests { header: true, data: true }, DATA_LEN_MAX);
    let (mut input, mut pdus) = (BytesMut::from(bytes), Vec::new());
    while let Ok(Decoded::Pdu(pdu)) = Pdu::decode(&mut input, Digests::default(), DATA_LEN_MAX) {
        pdus.push(pdu);
    }
    let (mut login, mut discovery) = (Login::new([9; 17]), Discovery::new(Agreed::default()));
    for pdu in &pdus {
        assert_ne!(login.receive(pdu, &One).1, Step::Done);
        discovery.receive(pdu, &One);
    }

    let mut bench = Bench { target: Target::new("target".into()), now: Now::default(), due: VecDeque::new() };
    bench.handle(Event::Added { lun: 0, identifier: [0; 16], physical_4k: false });
    bench.handle(Event::Opened { lun: 0, size: SIZE, reservations: Reservations::default() });
    for id in 0..2 {
        let mut agreed = Agreed { isid: [id as u8; 6], ..Agreed::default() };
        agreed.sequence.reopen(0);
        bench.handle(Event::LoggedIn(id, Box::new(agreed)));
    }
    bench.now.steady = bench.now.steady.plus_ms(2_000);
    // Two reserved bytes choose the session, and how many answers of the cluster come before the next request.
    for pdu in pdus {
        let [session, answers] = [2, 3].map(|at| pdu.header.0[at]);
        bench.handle(Event::Received((session & 1).into(), pdu));
        bench.answer(answers.into());
    }
    bench.answer(usize::MAX);
    assert_eq!(bench.target.stalled_since(|_| std::time::Duration::ZERO), None);
}

struct Bench {
    target: Target,
    now: Now,
    due: VecDeque<Event>,
}

impl Bench {
    fn answer(&mut self, count: usize) {
        for _ in 0..count {
            let Some(event) = self.due.pop_front() else { return };
            self.handle(event);
        }
    }

    fn handle(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.target.handle(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Confirm(lun, at) => self.due.push_back(Event::Confirmed(lun, at)),
                Effect::Io(task, _, io) => self.due.push_back(Event::Done(task, outcome(io))),
                Effect::Send(_, pdu) => assert!(pdu.data.len() <= Agreed::default().data_max),
                Effect::Close(..) => {}
            }
        }
    }
}

fn outcome(io: Io) -> Outcome {
    let (offset, len, outcome) = match io {
        Io::Read { offset, len } => (offset, len.into(), Outcome::Data(vec![vec![0; len as usize].into()])),
        Io::Write { offset, data } => (offset, data.len() as u64, Outcome::Done),
        Io::Discard { offset, len } => (offset, len, Outcome::Done),
        Io::Status { offset, len, .. } => (offset, len, Outcome::Extents(vec![(len, true)])),
        Io::Save(_) => return Outcome::Done,
    };
    assert!(len > 0 && offset + len <= SIZE);
    outcome
}
