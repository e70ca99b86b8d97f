//! Slots limit how many groups of an OSD move objects at a time.
//!
//! A primary requests a slot from its own OSD, and then from each copy that will receive objects, in the
//! order of their OSD numbers. So no two groups wait for each other. An OSD without space refuses. The
//! primary then releases all slots and retries later, and other groups use them meanwhile.
//!
//! A copy keeps a slot only while the primary confirms it by repeating the request. So a lost request, answer
//! or release costs time, but never a slot.

use crate::Canary;
use crate::Pg;
use crate::effect::Effect;
use crate::event::{Reservation, SlotKind, SlotPriority, Timer};
use crate::message::Body;
use crate::state::State;
use cairn_core::Steady;
use cairn_types::OsdId;
use std::collections::BTreeMap;

/// Slots of a group: those requested as primary, and those held on this OSD for another primary.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slots {
    recovery: SlotRequest,
    backfill: SlotRequest,
    /// Slots held here for the primary on another OSD.
    for_primary: [Option<Lent>; 2],
    /// Number of other groups that are backfilled to this OSD.
    rivals_here: u8,
    /// Number of the latest request, used to recognise answers to earlier ones.
    round: u32,
    is_timer_armed: bool,
}

/// Request of a primary for slots of one kind.
#[derive(Clone, Debug, Default)]
struct SlotRequest {
    stage: Stage,
    round: u32,
    priority: SlotPriority,
    /// Copies that have to grant a slot, in order.
    others: Vec<OsdId>,
    /// The rivals that each of them has last reported.
    rivals: BTreeMap<OsdId, u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    None,
    /// Waiting for this OSD's slot.
    Local,
    /// Waiting for the next copy; this many have granted theirs.
    Others(usize),
    Held,
    /// An OSD has no space. No slots are held until the next attempt.
    TooFull {
        retry_at: Steady,
    },
}

/// Slot of this OSD that a primary on another OSD holds or waits for.
#[derive(Clone, Copy, Debug)]
struct Lent {
    round: u32,
    is_granted: bool,
    heard_at: Steady,
}

/// Whether a group may move objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SlotState {
    /// No objects to move.
    None,
    /// Waiting for other groups.
    Waiting,
    /// Allowed to move objects.
    Held,
    /// Not allowed, since a copy has no space for more objects.
    TooFull,
}

impl Slots {
    fn request(&mut self, kind: SlotKind) -> &mut SlotRequest {
        match kind {
            SlotKind::Recovery => &mut self.recovery,
            SlotKind::Backfill => &mut self.backfill,
        }
    }

    /// State of the group's slots as primary.
    pub fn state(&self, kind: SlotKind) -> SlotState {
        let request = match kind {
            SlotKind::Recovery => &self.recovery,
            SlotKind::Backfill => &self.backfill,
        };
        match request.stage {
            Stage::None => SlotState::None,
            Stage::Local | Stage::Others(_) => SlotState::Waiting,
            Stage::Held => SlotState::Held,
            Stage::TooFull { .. } => SlotState::TooFull,
        }
    }

    fn lent(&mut self, kind: SlotKind) -> &mut Option<Lent> {
        &mut self.for_primary[kind as usize]
    }

    pub fn is_idle(&self) -> bool {
        let requests = [&self.recovery, &self.backfill];
        requests.iter().all(|request| request.stage == Stage::None)
            && self.for_primary.iter().all(Option::is_none)
    }
}

impl Pg {
    /// Releases all slots of this OSD for the group in a new interval. The other copies do the same.
    pub(crate) fn reset_slots(&mut self) {
        for kind in SlotKind::ALL {
            let stage = std::mem::take(self.slots.request(kind)).stage;
            if !matches!(stage, Stage::None | Stage::TooFull { .. }) {
                self.out.push(Effect::Release(Reservation::local(kind)));
            }
            if self.slots.lent(kind).take().is_some() {
                self.out.push(Effect::Release(Reservation::remote(kind)));
            }
        }
    }

    /// Returns whether the group may send objects to these copies, which are in ascending order. If not, the
    /// slots are requested.
    pub(crate) fn has_slots(&mut self, kind: SlotKind, others: Vec<OsdId>, priority: SlotPriority) -> bool {
        debug_assert!(others.is_sorted());
        let now = self.now;
        let request = self.slots.request(kind);
        match request.stage {
            Stage::Held if others.iter().all(|osd| request.others.contains(osd)) => return true,
            // Another copy is involved. All are asked anew, since the order matters.
            Stage::Held => self.release_slots(kind),
            Stage::TooFull { retry_at } if now < retry_at => return false,
            Stage::TooFull { .. } | Stage::None => {}
            Stage::Local | Stage::Others(_) => {
                request.priority = priority;
                return false;
            }
        }
        self.slots.round += 1;
        let round = self.slots.round;
        *self.slots.request(kind) =
            SlotRequest { stage: Stage::Local, round, priority, others, rivals: BTreeMap::new() };
        self.out.push(Effect::Reserve { reservation: Reservation::local(kind), priority });
        self.arm_slot_timer();
        false
    }

    /// Releases all slots that were granted or requested.
    pub(crate) fn release_slots(&mut self, kind: SlotKind) {
        let SlotRequest { stage, others, .. } = std::mem::take(self.slots.request(kind));
        let asked = match stage {
            Stage::None | Stage::TooFull { .. } => return,
            Stage::Local => 0,
            Stage::Others(granted) => granted + 1,
            Stage::Held => others.len(),
        };
        for osd in others.into_iter().take(asked) {
            self.send(osd, Body::ReleaseSlot { kind });
        }
        self.out.push(Effect::Release(Reservation::local(kind)));
    }

    /// Continues a request after this OSD has granted its slot.
    pub(crate) fn on_reserved(&mut self, reservation: Reservation) {
        let (kind, is_local) = reservation.parts();
        if is_local {
            if self.slots.request(kind).stage == Stage::Local {
                self.ask_next_copy(kind, 0);
            }
        } else if let Some(lent) = self.slots.lent(kind) {
            lent.is_granted = true;
            self.confirm_slot(kind);
        }
        self.work();
    }

    /// Ends a request, or the use of a slot, because this OSD has no space for more objects.
    pub(crate) fn on_reservation_refused(&mut self, reservation: Reservation) {
        let (kind, is_local) = reservation.parts();
        if is_local {
            self.slots_refused(kind);
        } else if let Some(Lent { round, .. }) = self.slots.lent(kind).take()
            && let Some(primary) = self.primary()
        {
            self.send(primary, Body::SlotRefused { kind, round });
        }
        self.work();
    }

    fn ask_next_copy(&mut self, kind: SlotKind, granted: usize) {
        let request = self.slots.request(kind);
        let (round, priority) = (request.round, request.priority);
        match request.others.get(granted).copied() {
            Some(osd) => {
                request.stage = Stage::Others(granted);
                self.send(osd, Body::ReserveSlot { kind, priority, round });
            }
            None => request.stage = Stage::Held,
        }
    }

    pub(crate) fn on_slot_granted(&mut self, from: OsdId, kind: SlotKind, round: u32, rivals: u8) {
        let request = self.slots.request(kind);
        if request.round != round || !request.others.contains(&from) {
            return;
        }
        request.rivals.insert(from, rivals);
        if let Stage::Others(granted) = request.stage
            && request.others.get(granted) == Some(&from)
        {
            self.ask_next_copy(kind, granted + 1);
        }
    }

    /// Number of other groups with which this one shares the target of its backfill.
    pub fn backfill_rivals(&self) -> u8 {
        self.slots.backfill.rivals.values().copied().max().unwrap_or(0)
    }

    pub(crate) fn on_slot_refused(&mut self, from: OsdId, kind: SlotKind, round: u32) {
        let request = self.slots.request(kind);
        if request.round == round && request.others.contains(&from) {
            if kind == SlotKind::Backfill {
                self.backfill.refused(from);
            }
            self.slots_refused(kind);
        }
    }

    /// Releases all slots until the next attempt.
    fn slots_refused(&mut self, kind: SlotKind) {
        self.release_slots(kind);
        self.recovery.lacks_space |= kind == SlotKind::Recovery && !Canary::AwaitBlockedRecovery.is_on();
        let retry_at = self.now.plus_ms(self.config.slot_retry_ms);
        self.slots.request(kind).stage = Stage::TooFull { retry_at };
        self.arm_slot_timer();
    }

    // Copy's side.

    /// Tells the primary that it has the slot, if it has.
    fn confirm_slot(&mut self, kind: SlotKind) {
        if let Some(Lent { round, is_granted: true, .. }) = *self.slots.lent(kind)
            && let Some(primary) = self.primary()
        {
            let rivals = if kind == SlotKind::Backfill { self.slots.rivals_here } else { 0 };
            self.send(primary, Body::SlotGranted { kind, round, rivals });
        }
    }

    pub(crate) fn on_backfill_rivals(&mut self, rivals: u8) {
        if std::mem::replace(&mut self.slots.rivals_here, rivals) != rivals {
            self.confirm_slot(SlotKind::Backfill);
        }
    }

    pub(crate) fn on_reserve_slot(&mut self, kind: SlotKind, priority: SlotPriority, round: u32) {
        if self.state != State::ReplicaActive {
            return;
        }
        let heard_at = self.now;
        let lent = self.slots.lent(kind);
        let is_granted = lent.is_some_and(|lent| lent.is_granted);
        *lent = Some(Lent { round, is_granted, heard_at });
        if is_granted {
            // The first answer may have been lost.
            self.confirm_slot(kind);
        } else {
            self.out.push(Effect::Reserve { reservation: Reservation::remote(kind), priority });
        }
        self.arm_slot_timer();
    }

    pub(crate) fn on_release_slot(&mut self, kind: SlotKind) {
        if self.slots.lent(kind).take().is_some() {
            self.out.push(Effect::Release(Reservation::remote(kind)));
        }
    }

    // Time.

    fn arm_slot_timer(&mut self) {
        if !self.slots.is_timer_armed {
            self.slots.is_timer_armed = true;
            let at = self.now.plus_ms(self.config.slot_repeat_ms);
            self.timers.insert(Timer::Slots, at);
        }
    }

    /// Repeats the requests for needed slots, and releases those that their primary no longer confirms.
    pub(crate) fn on_slot_timer(&mut self) {
        self.slots.is_timer_armed = false;
        for kind in SlotKind::ALL {
            let SlotRequest { stage, round, priority, ref others, .. } = *self.slots.request(kind);
            let asked = match stage {
                Stage::Others(granted) => granted + 1,
                Stage::Held => others.len(),
                Stage::None | Stage::Local | Stage::TooFull { .. } => 0,
            };
            for osd in others.iter().take(asked).copied().collect::<Vec<_>>() {
                self.send(osd, Body::ReserveSlot { kind, priority, round });
            }
            let lapses_ms = self.config.slot_repeat_ms * 4;
            let is_over = |lent: &Lent| lent.heard_at.plus_ms(lapses_ms) <= self.now;
            if self.slots.for_primary[kind as usize].as_ref().is_some_and(is_over) {
                self.on_release_slot(kind);
            }
        }
        self.work();
        if !self.slots.is_idle() {
            self.arm_slot_timer();
        }
    }
}
