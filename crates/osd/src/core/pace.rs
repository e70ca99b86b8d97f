//! Pace of recovery beside clients.
//!
//! The OSD that leads a group moves its objects piece by piece. While it has clients, or stores copies of
//! what clients write elsewhere, it moves one piece at a time for all its groups. Before the next piece it
//! pauses for a multiple of the time that the piece took, from the read until it is durable on the other OSD.
//! So clients have the disks, processors and networks for most of the time, however fast these are. An OSD
//! that several others refill slows all of them down.
//!
//! If a backfill restores a lost copy, a turn has several pieces, and the pause is shorter. The senders to one OSD
//! multiply that pause by their number, so that together they take about the time of one.
//!
//! The map's [`RecoveryPriority`] sets the pauses. Whatever it says, a piece is moved at once if a client waits for it,
//! if its group does not serve, or if its object has only one copy.

use super::execute::Asked;
use super::{Osd, Query};
use cairn_core::Steady;
use cairn_pg::{Message, ObjectKey, ReadToken, Reservation};
use cairn_types::{OsdId, PgId, RecoveryPriority};
use std::collections::VecDeque;

/// Time for which clients count as active after an operation, microseconds.
const CLIENT_GONE_US: u64 = 100_000;
/// Time for which clients count as active while an operation is unanswered, microseconds. Its disk may be
/// slow, or it waits for something else.
const CLIENT_WAITS_US: u64 = 1_000_000;
/// Longest turn, microseconds. A longer one waits for space, or for an OSD in trouble, and must not hold up
/// others. Also the longest pause.
const TURN_MAX_US: u64 = 1_000_000;

/// Pieces in a turn of a backfill that restores a copy. Clients wait during a turn anyway, so reading, sending and
/// writing should overlap. Four pieces of 1 MiB take 35 ms at 1 Gbit/s.
const RESTORE_PIECES: usize = 4;

/// Action that begins a piece.
#[derive(Clone, Debug)]
pub(super) enum Piece {
    /// Read here, to be sent to others.
    Read { token: ReadToken, query: Query },
    /// Request to another copy, for the copy here.
    Pull { to: OsdId, message: Box<Message> },
}

/// Pieces in progress, all of one group.
#[derive(Clone, Debug)]
struct Turn {
    pgid: PgId,
    objects: Vec<ObjectKey>,
    /// Start by the steady clock, microseconds.
    began_us: u64,
    /// Pause after the turn, in percent of its time.
    pause_percent: u64,
}

/// Pieces that wait for their turn, and those in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    waiting: VecDeque<(PgId, ObjectKey, Piece)>,
    turn: Option<Turn>,
    /// Earliest start of the next piece.
    rests_until_us: u64,
    /// Time of the last client operation, or of the last copy of a client's write.
    client_at_us: Option<u64>,
}

impl Pace {
    /// Drops the pieces of a group whose interval has ended.
    pub fn forget(&mut self, pgid: PgId) {
        self.waiting.retain(|(of, ..)| *of != pgid);
        self.turn.take_if(|turn| turn.pgid == pgid);
    }
}

impl Osd {
    /// The pause after a turn beside clients, in percent of its time. Each primary's OSD pauses by itself, so 500 gives
    /// three of them half of the time. For the only one that `restores` a lost copy, 150 leaves clients three fifths.
    pub(super) fn pause_percent(&self, restores: bool) -> u64 {
        let priority = self.maps.current().map(|map| map.background.recovery).unwrap_or_default();
        match (priority, restores) {
            (RecoveryPriority::Clients, false) => 2_000,
            (RecoveryPriority::Clients, true) => 900,
            (RecoveryPriority::Balanced, false) => 500,
            (RecoveryPriority::Balanced, true) => 150,
            (RecoveryPriority::Recovery, _) => 0,
        }
    }

    /// Records client activity: a request, a reply, or a copy of a client's write.
    pub(super) fn heard_of_client(&mut self) {
        self.pace.client_at_us = Some(self.now.steady.0);
    }

    /// Time until which clients count as active, microseconds.
    fn clients_active_until_us(&self) -> u64 {
        let heard = self.pace.client_at_us.map_or(0, |at| at + CLIENT_GONE_US);
        let newest = self.ops.iter().next_back().filter(|(_, op)| op.conn.is_some());
        heard.max(newest.map_or(0, |(_, op)| op.arrived_us + CLIENT_WAITS_US))
    }

    /// Returns whether clients use this OSD.
    pub(super) fn has_active_clients(&self) -> bool {
        self.now.steady.0 < self.clients_active_until_us()
    }

    /// Queues a piece of an object for a group that is led here. This ends the turn of the object's previous
    /// piece.
    pub(super) fn wait_for_turn(&mut self, pgid: PgId, object: ObjectKey, piece: Piece) {
        if let Some(turn) = self.pace.turn.as_mut().filter(|turn| turn.pgid == pgid) {
            turn.objects.retain(|other| *other != object);
        }
        self.pace.waiting.push_back((pgid, object, piece));
    }

    fn end_turn_if_over(&mut self) {
        let now_us = self.now.steady.0;
        let is_over = |turn: &mut Turn| {
            let group = self.pgs.get(&turn.pgid);
            turn.objects.retain(|object| group.is_some_and(|group| group.pg.is_moving(object)));
            turn.objects.is_empty() || now_us >= turn.began_us + TURN_MAX_US
        };
        if let Some(turn) = self.pace.turn.take_if(is_over) {
            let pause_us = now_us.saturating_sub(turn.began_us) * turn.pause_percent / 100;
            self.pace.rests_until_us = now_us + pause_us.min(TURN_MAX_US);
        }
    }

    /// Begins the pieces whose turn has come.
    pub(super) fn take_turns(&mut self) {
        let now_us = self.now.steady.0;
        self.end_turn_if_over();
        if self.pace.waiting.is_empty() {
            return;
        }
        let has_clients = now_us < self.clients_active_until_us() && self.pause_percent(false) > 0;
        // An OSD that also receives a backfill has no time to spare.
        let may_hurry = !self.reserver.is_held(Reservation::RemoteBackfill);
        let spares_clients =
            self.maps.current().is_some_and(|map| map.background.recovery == RecoveryPriority::Clients);
        let mut has_begun_to_restore = false;
        for (pgid, object, piece) in std::mem::take(&mut self.pace.waiting) {
            let Some(group) = self.pgs.get(&pgid) else { continue };
            let is_urgent =
                group.pg.is_waited_for(&object) || !group.pg.is_serving() || group.pg.is_last_copy(&object);
            if has_clients && !is_urgent {
                let is_restoring = group.pg.is_restoring(&object);
                let restores = may_hurry && is_restoring;
                let senders = if is_restoring { 1 + u64::from(group.pg.backfill_rivals()) } else { 1 };
                let pause_percent = self.pause_percent(restores).max(self.pause_percent(true) * senders);
                // A turn with several pieces would delay a client's slowest requests the most.
                let has_several = restores && !spares_clients;
                match &mut self.pace.turn {
                    None if now_us >= self.pace.rests_until_us => {
                        self.pace.turn = Some(Turn {
                            pgid,
                            objects: vec![object.clone()],
                            began_us: now_us,
                            pause_percent,
                        });
                        has_begun_to_restore = has_several;
                    }
                    Some(turn)
                        if has_begun_to_restore
                            && restores
                            && turn.pgid == pgid
                            && turn.objects.len() < RESTORE_PIECES =>
                    {
                        turn.objects.push(object.clone());
                    }
                    _ => {
                        self.pace.waiting.push_back((pgid, object, piece));
                        continue;
                    }
                }
            }
            self.begin_piece(pgid, piece);
        }
    }

    fn begin_piece(&mut self, pgid: PgId, piece: Piece) {
        match piece {
            Piece::Read { token, query } => self.ask(pgid, query, Asked::Object { pgid, token }),
            Piece::Pull { to, message } => self.send_to_pg(pgid, to, *message),
        }
    }

    /// Time at which a waiting piece may begin.
    pub(super) fn turn_wakes_at(&self) -> Option<Steady> {
        if self.pace.waiting.is_empty() {
            return None;
        }
        let next_us = match &self.pace.turn {
            Some(turn) => turn.began_us + TURN_MAX_US,
            None => self.pace.rests_until_us,
        };
        Some(Steady(next_us.min(self.clients_active_until_us())))
    }
}
