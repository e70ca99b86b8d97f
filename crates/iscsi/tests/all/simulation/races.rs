//! Two initiators, and what they may observe.

use crate::initiator::*;
use cairn_core::Steady;
use cairn_core::kit::Rng;
use cairn_iscsi::pdu::Pdu;
use std::collections::BTreeMap;

const TIMEOUT_MS: u64 = 5_000;
const WRITES_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Race {
    /// Both read a counter, and try to raise it.
    CompareAndWrite,
    /// Both register, write, and try to preempt the other.
    Preempt,
}

/// A session with an owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Path {
    pub owner: u64,
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Read,
    /// From this value.
    Raise(u64),
    Register,
    Reserve,
    /// Until the other one has come as far.
    Wait,
    Preempt,
    /// After the loss of a path, an initiator cannot know whether its preemption has counted.
    Look,
    /// Whether it has won.
    Ended(bool),
    /// Beside the other steps, with a value of its own.
    Write(u64),
}

struct Initiator {
    path: Option<Path>,
    commands: u32,
    step: Step,
    sent: BTreeMap<u32, (Step, Steady)>,
}

/// A write during a race by preemption.
struct Written {
    initiator: usize,
    round: u64,
    /// Whether its initiator was known to be preempted when it was sent.
    is_late: bool,
}

pub struct Races {
    race: Race,
    rng: Rng,
    initiators: [Initiator; 2],
    paths: u64,
    pub decided: u64,
    /// The value to which each value of the counter was raised.
    raised: BTreeMap<u64, u64>,
    writes: Vec<Written>,
    /// The winner of this round, and the owner that has completed its preemption.
    winner: Option<(usize, Option<u64>)>,
    round_ends_at: Option<Steady>,
    is_reserved: bool,
}

impl Races {
    pub fn new(seed: u64, race: Race) -> Races {
        let step = if race == Race::Preempt { Step::Register } else { Step::Read };
        Races {
            race,
            rng: Rng::fork(seed, "races"),
            initiators: [(); 2].map(|()| Initiator { path: None, commands: 0, step, sent: BTreeMap::new() }),
            paths: 0,
            decided: 0,
            raised: BTreeMap::new(),
            writes: Vec::new(),
            winner: None,
            round_ends_at: None,
            is_reserved: false,
        }
    }

    pub fn path(&self, initiator: usize) -> Option<Path> {
        self.initiators[initiator].path
    }

    pub fn has_timed_out(&self, initiator: usize, now: Steady) -> bool {
        self.initiators[initiator].sent.values().any(|(_, at)| now >= at.plus_ms(TIMEOUT_MS))
    }

    pub fn reconnect(&mut self, initiator: usize, owner: u64) -> Path {
        self.paths += 1;
        let (own, path) = (&mut self.initiators[initiator], Path { owner, number: self.paths });
        (own.path, own.commands) = (Some(path), 0);
        if std::mem::take(&mut own.sent).values().any(|(step, _)| *step == Step::Preempt) {
            own.step = Step::Look;
        }
        path
    }

    /// Keys differ in each round, so that a late command of an earlier one conflicts.
    fn key(&self, initiator: usize) -> u64 {
        2 * self.decided + initiator as u64 + 1
    }

    pub fn requests(&mut self, initiator: usize, now: Steady) -> Vec<(Path, Pdu)> {
        if self.round_ends_at.take_if(|at| *at <= now).is_some() {
            (self.decided, self.winner) = (self.decided + 1, None);
            self.initiators.iter_mut().for_each(|own| own.step = Step::Register);
        }
        if self.initiators.iter().all(|own| own.step == Step::Wait) {
            self.initiators.iter_mut().for_each(|own| own.step = Step::Preempt);
        }
        let (key, other) = (self.key(initiator), self.key(1 - initiator));
        let own = &mut self.initiators[initiator];
        let Some(path) = own.path else { return Vec::new() };
        let mut steps = Vec::new();
        if own.sent.values().all(|(step, _)| matches!(step, Step::Write(_))) {
            steps.push(own.step);
        }
        if self.race == Race::Preempt && own.sent.len() < WRITES_MAX {
            let is_late = self.winner.is_some_and(|(winner, _)| winner != initiator);
            self.writes.push(Written { initiator, round: self.decided, is_late });
            steps.push(Step::Write(self.writes.len() as u64));
        }
        let mut requests = Vec::new();
        for step in steps {
            let command = match step {
                Step::Read => read(0, 1),
                Step::Raise(old) => compare_and_write(0, old, raise(old, initiator)),
                Step::Register => reserve_out(REGISTER, 0, key),
                Step::Reserve => reserve_out(RESERVE, key, 0),
                Step::Preempt => reserve_out(PREEMPT_AND_ABORT, key, other),
                Step::Look => read_keys(),
                Step::Write(value) => write(self.rng.below(4), block_of(value)),
                Step::Wait | Step::Ended(_) => continue,
            };
            own.sent.insert(own.commands, (step, now));
            requests.push((path, command.pdu(own.commands)));
            own.commands += 1;
        }
        requests
    }

    /// Checks a write as it reaches its OSD.
    pub fn landed(&mut self, owner: u64, value: u64, old: u64) -> Result<(), String> {
        if self.race == Race::CompareAndWrite {
            let is_next = (0..2).any(|initiator| raise(old, initiator) == value);
            return if is_next { Ok(()) } else { Err(format!("the counter goes from {old} to {value}")) };
        }
        let write = &self.writes[value as usize - 1];
        let Some((winner, by)) = self.winner.filter(|(winner, _)| *winner != write.initiator) else {
            return Ok(());
        };
        // What a former owner has begun in time is void as soon as its object is used again, which the OSDs check.
        if write.round == self.decided && (write.is_late || by == Some(owner)) {
            return Err(format!("a write lands after initiator {winner} has preempted its initiator"));
        }
        Ok(())
    }

    pub fn reply(&mut self, path: Path, reply: &Reply, now: Steady) -> Result<(), String> {
        let Some(initiator) = self.initiators.iter().position(|own| own.path == Some(path)) else {
            return Ok(());
        };
        let (step, _) = self.initiators[initiator].sent.remove(&reply.tag).ok_or("a reply to nothing")?;
        let has_key = |key: u64| reply.data[8..].chunks(8).any(|it| value_of(it) == key);
        let next = match (step, reply.status) {
            (_, CHECK_CONDITION) if reply.sense[0] == UNIT_ATTENTION => return Ok(()),
            (Step::Write(_), GOOD | CONFLICT | ABORTED) => return Ok(()),
            (Step::Preempt, ABORTED) => Step::Look,
            (_, ABORTED) => return Ok(()),
            (Step::Read, GOOD) => Step::Raise(value_of(&reply.data)),
            (Step::Raise(old), GOOD) => {
                self.decided += 1;
                if self.raised.insert(old, raise(old, initiator)).is_some() {
                    return Err(format!("both have raised the counter from {old}"));
                }
                Step::Read
            }
            (Step::Raise(_), CHECK_CONDITION) if reply.sense[0] == MISCOMPARE => Step::Read,
            // From then on, the winner of each round holds the reservation.
            (Step::Register, GOOD) if initiator == 0 && !self.is_reserved => Step::Reserve,
            (Step::Register | Step::Reserve, GOOD) => {
                self.is_reserved |= step == Step::Reserve;
                Step::Wait
            }
            (Step::Preempt, GOOD) => self.win(initiator, Some(path.owner))?,
            (Step::Preempt, CONFLICT) => Step::Look,
            (Step::Look, GOOD) => match (has_key(self.key(initiator)), has_key(self.key(1 - initiator))) {
                (true, true) => Step::Preempt,
                (true, false) => self.win(initiator, None)?,
                (false, true) => Step::Ended(false),
                (false, false) => return Err("both have lost their registrations".into()),
            },
            _ => return Err(format!("{step:?} gets {reply:?}")),
        };
        self.initiators[initiator].step = next;
        match self.initiators.each_ref().map(|own| own.step) {
            [Step::Ended(false), Step::Ended(false)] => return Err("nobody has won".into()),
            // The loser goes on trying to write for a while.
            [Step::Ended(_), Step::Ended(_)] => self.round_ends_at = Some(now.plus_ms(self.rng.below(1_000))),
            _ => {}
        }
        Ok(())
    }

    fn win(&mut self, initiator: usize, by: Option<u64>) -> Result<Step, String> {
        match self.winner.replace((initiator, by)) {
            Some(_) => Err("both have won".into()),
            None => Ok(Step::Ended(true)),
        }
    }
}

/// The next value of the counter, which also tells who has raised it.
fn raise(old: u64, initiator: usize) -> u64 {
    (old | 1) + 1 + initiator as u64
}
