//! Credit: store space that an OSD grants to another one, so that writes of the other's clients fit here.
//!
//! Credit is counted along a link, where the amounts sent and received agree. The receiver announces a limit
//! for all that may be sent, with a sequence number. The newest announcement counts, even if its limit is
//! lower. Until the sender has confirmed it, the receiver keeps space for the earlier ones. So two senders
//! never share a grant, and unused space comes back with the next, lower limit.
//!
//! A change may take more than the link counts for it. The sender holds that surcharge against its credit until the
//! change is acknowledged: the announcement in the acknowledgement is made from free space without it.
//!
//! Small changes that must work on a full store may overdraw the index limit, into the receiver's reserve. A receiver
//! without a reserve ends that with a limit below what it has already received.

use super::amount::Amount;
use super::fullness::{FreeSpace, SpaceCheck};
use cairn_core::Steady;
use cairn_pg::Message;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Announcements kept that the sender may not have received. A sender confirms the newest with each ping, so
/// more than these mean that it does not.
const SAID_MAX: usize = 64;

/// Index bytes by which small changes may exceed the limit of an announcement.
pub(in crate::core) const OVERDRAFT_BYTES: u64 = 32 << 10;
/// Time for which small changes wait for a receiver without a reserve, milliseconds. Its usage may only be vague.
const CLOSED_MS: u64 = 5_000;

/// Space that a message may take in the receiver's store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::core) struct Price {
    /// The part that is counted along the link.
    pub counted: Amount,
    /// The rest.
    pub surcharge: Amount,
}

impl Price {
    pub fn of(message: &Message) -> Price {
        Price { counted: Amount::of_message(message), surcharge: Amount::surcharge_of_message(message) }
    }
}

/// Credit announcement by the receiver of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Credit {
    /// Sequence number of the announcement on this link, from 1.
    pub seq: u64,
    /// Limit for the total that may be sent over the link.
    pub limit: Amount,
    /// Largest change that can fit at all, whatever happens to the operations in progress.
    pub most: Amount,
}

/// Sender's side of the credit.
#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Spending {
    told: Option<Credit>,
    /// All that was sent, with the surcharges of what is not acknowledged yet.
    sent: Amount,
    /// Index bytes that the receiver has acknowledged.
    acknowledged: u64,
    /// Time since which announcements allow no overdraft.
    closed_since: Option<Steady>,
}

impl Spending {
    pub fn sent(&mut self, price: Price) {
        self.sent = self.sent.plus(price.counted).plus(price.surcharge);
    }

    /// Handles the acknowledgement of a message, before the announcement that comes with it.
    pub fn acknowledged(&mut self, price: Price) {
        self.sent = self.sent.less(price.surcharge);
        self.acknowledged += price.counted.index;
    }

    /// Takes a credit announcement. They may arrive out of order when a connection ends.
    pub fn told(&mut self, now: Steady, credit: Credit) {
        if self.told.is_none_or(|told| told.seq < credit.seq) {
            self.told = Some(credit);
            let is_closed = credit.limit.index < self.acknowledged;
            self.closed_since = is_closed.then(|| self.closed_since.unwrap_or(now));
        }
    }

    /// Returns whether an announcement grants less than the newest one.
    pub fn is_lowered_by(&self, credit: Credit) -> bool {
        self.told.is_some_and(|told| told.seq < credit.seq && !told.limit.fits(credit.limit))
    }

    /// Sequence number of the newest announcement, if it can be confirmed. The confirmation may overtake changes, so
    /// it must not give up the space of those that were sent under an earlier limit.
    pub fn heard(&self) -> Option<u64> {
        self.told.filter(|told| self.sent.fits(told.limit)).map(|told| told.seq)
    }

    /// Checks whether the receiver has space for a change, after others that are sent `before` it.
    pub fn has_room_for(&self, takes: Amount, before: Amount) -> SpaceCheck {
        match self.told {
            Some(told) if takes.fits_after(self.sent.plus(before), told.limit) => SpaceCheck::Yes,
            Some(told) if !takes.fits(told.most) => SpaceCheck::No,
            // There was no announcement yet, or a later one may allow it.
            _ => SpaceCheck::Unknown,
        }
    }

    /// Checks whether the receiver's index has `bytes` for a small change that may use its reserve.
    pub fn has_reserve_for(&self, now: Steady, bytes: u64, before: u64) -> SpaceCheck {
        let total = self.sent.index + before + bytes;
        match (self.told, self.closed_since) {
            (_, Some(since)) if now >= since.plus_ms(CLOSED_MS) => SpaceCheck::No,
            (Some(told), None) if total <= told.limit.index.saturating_add(OVERDRAFT_BYTES) => {
                SpaceCheck::Yes
            }
            _ => SpaceCheck::Unknown,
        }
    }
}

/// Receiver's side of the credit.
#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Promises {
    seq: u64,
    received: Amount,
    /// Announcements that may still be in force. Each has a lower limit than those before it.
    said: VecDeque<(u64, Amount)>,
    /// Highest limit among them.
    limit: Amount,
    /// `most` of the newest announcement.
    most: Amount,
    /// Space that the newest announcement has granted.
    granted: Amount,
    /// Space of the messages since then, with their surcharges.
    spent: Amount,
    /// Whether it allows no overdraft.
    is_closed: bool,
}

impl Promises {
    pub fn received(&mut self, price: Price) {
        self.received = self.received.plus(price.counted);
        self.spent = self.spent.plus(price.counted).plus(price.surcharge);
    }

    /// Space that the sender may still use.
    pub fn open(&self) -> Amount {
        self.limit.less(self.received)
    }

    /// Ends all announcements, because the sender has forgotten them.
    pub fn revoke(&mut self) {
        self.said.clear();
        self.find_limit();
    }

    fn find_limit(&mut self) {
        self.limit = self.said.iter().fold(Amount::ZERO, |most, (_, limit)| most.max(*limit));
    }

    /// Handles the sender's confirmation of an announcement: earlier ones are void.
    pub fn heard(&mut self, seq: u64) {
        let before = self.said.len();
        while self.said.front().is_some_and(|(first, _)| *first < seq.min(self.seq)) {
            self.said.pop_front();
        }
        if self.said.len() < before {
            self.find_limit();
        }
    }

    /// Returns whether the sender should get a new announcement before it has used up the last one.
    pub fn is_low(&self) -> bool {
        !self.most.share(2).fits_after(self.spent, self.granted)
            || self.spent.index > self.granted.index + OVERDRAFT_BYTES / 2
    }

    /// Returns whether a new announcement would give the sender more than it has.
    pub fn could_rise(&self, left: FreeSpace, senders: u64) -> bool {
        let most = most(left, senders);
        !most.fits_after(self.spent, self.granted)
            || !most.fits(self.most)
            || self.is_closed && has_reserve(left)
    }

    /// Makes the next announcement. Of the free space that is not granted to `others`, each sender gets one
    /// part, and this OSD's own clients get one.
    pub fn say(&mut self, left: FreeSpace, others: Amount, senders: u64) -> Credit {
        (self.granted, self.spent) = (left.at_least.less(others).share(senders + 1), Amount::ZERO);
        self.is_closed = self.granted.index == 0 && !has_reserve(left);
        let limit = self.received.plus(self.granted).less(Amount { data: 0, index: self.is_closed.into() });
        while self.said.back().is_some_and(|(_, before)| before.fits(limit)) {
            self.said.pop_back();
        }
        self.seq += 1;
        self.said.push_back((self.seq, limit));
        if self.said.len() > SAID_MAX
            && let Some((_, first)) = self.said.pop_front()
            && let Some((_, second)) = self.said.front_mut()
        {
            // Merged into the next one with the higher limit, so that nothing granted is given away twice.
            *second = second.max(first);
        }
        self.find_limit();
        self.most = most(left, senders);
        Credit { seq: self.seq, limit, most: self.most }
    }
}

fn has_reserve(left: FreeSpace) -> bool {
    left.with_reserve >= OVERDRAFT_BYTES
}

/// Largest change to allow. Without operations in progress each sender is granted at least one of `2 *
/// senders` parts, so a smaller part always fits.
fn most(left: FreeSpace, senders: u64) -> Amount {
    left.at_most.share(2 * senders + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(data: u64) -> Amount {
        Amount { data, index: data }
    }

    fn left(bytes: u64) -> FreeSpace {
        FreeSpace { at_most: data(bytes), at_least: data(bytes), with_reserve: 1 << 20 }
    }

    fn price(bytes: u64) -> Price {
        Price { counted: data(bytes), surcharge: Amount::ZERO }
    }

    const NOW: Steady = Steady(0);

    #[test]
    fn a_surcharge_is_held_until_an_announcement_covers_it() {
        let (mut promises, mut spending) = (Promises::default(), Spending::default());
        spending.told(NOW, promises.say(left(200), Amount::ZERO, 1));
        let discard = Price { counted: data(10), surcharge: data(80) };
        spending.sent(discard);
        assert_eq!(spending.has_room_for(data(10), Amount::ZERO), SpaceCheck::Yes);
        assert_eq!(spending.has_room_for(data(11), Amount::ZERO), SpaceCheck::Unknown);
        promises.received(discard);
        assert!(promises.is_low());
        spending.acknowledged(discard);
        // An older release counts only the 10, too. So both ends agree however long the link lasts.
        let credit = promises.say(left(110), Amount::ZERO, 1);
        assert_eq!(credit.limit, data(10 + 55));
        spending.told(NOW, credit);
        assert_eq!(spending.has_room_for(data(55), Amount::ZERO), SpaceCheck::Yes);
    }

    #[test]
    fn small_changes_overdraw_until_the_reserve_is_used_up() {
        let (mut promises, mut spending) = (Promises::default(), Spending::default());
        spending.told(NOW, promises.say(left(0), Amount::ZERO, 1));
        assert_eq!(spending.has_room_for(data(1), Amount::ZERO), SpaceCheck::No);
        assert_eq!(spending.has_reserve_for(NOW, OVERDRAFT_BYTES, 0), SpaceCheck::Yes);
        spending.sent(price(20_000));
        assert_eq!(spending.has_reserve_for(NOW, 20_000, 0), SpaceCheck::Unknown);
        promises.received(price(20_000));
        assert!(promises.is_low());
        spending.acknowledged(price(20_000));
        spending.told(NOW, promises.say(left(0), Amount::ZERO, 1));
        assert_eq!(spending.has_reserve_for(NOW, 20_000, 0), SpaceCheck::Yes);

        let (used_up, later) = (FreeSpace::default(), NOW.plus_ms(CLOSED_MS));
        spending.told(NOW, promises.say(used_up, Amount::ZERO, 1));
        assert_eq!(spending.has_reserve_for(NOW, 1, 0), SpaceCheck::Unknown);
        spending.told(later, promises.say(used_up, Amount::ZERO, 1));
        assert_eq!(spending.has_reserve_for(later, 1, 0), SpaceCheck::No);
        assert!(!promises.could_rise(used_up, 1) && promises.could_rise(left(0), 1));
        spending.told(later, promises.say(left(0), Amount::ZERO, 1));
        assert_eq!(spending.has_reserve_for(later, 1, 0), SpaceCheck::Yes);
    }

    #[test]
    fn a_sender_spends_what_it_was_told_of_and_no_more() {
        let (mut promises, mut spending) = (Promises::default(), Spending::default());
        assert_eq!(spending.has_room_for(data(1), Amount::ZERO), SpaceCheck::Unknown, "nothing is known yet");
        spending.told(NOW, promises.say(left(100), Amount::ZERO, 1));
        assert_eq!(spending.has_room_for(data(50), Amount::ZERO), SpaceCheck::Yes);
        assert_eq!(
            spending.has_room_for(data(51), Amount::ZERO),
            SpaceCheck::No,
            "half of it is for the receiver's own clients"
        );
        spending.sent(price(30));
        assert_eq!(
            spending.has_room_for(data(21), Amount::ZERO),
            SpaceCheck::Unknown,
            "what was sent may have taken room"
        );
        promises.received(price(30));
        spending.told(NOW, promises.say(left(70), Amount::ZERO, 1));
        assert_eq!(spending.has_room_for(data(35), Amount::ZERO), SpaceCheck::Yes);
    }

    #[test]
    fn a_lower_limit_is_not_confirmed_while_more_is_on_its_way() {
        let (mut promises, mut spending) = (Promises::default(), Spending::default());
        spending.told(NOW, promises.say(left(100), Amount::ZERO, 1));
        spending.sent(price(40));
        spending.told(NOW, promises.say(left(60), Amount::ZERO, 1));
        assert_eq!(spending.heard(), None);
        promises.received(price(40));
        spending.told(NOW, promises.say(left(20), Amount::ZERO, 1));
        assert_eq!(spending.heard(), Some(3));
    }

    #[test]
    fn one_that_never_says_what_it_has_heard_keeps_its_promise_in_a_bounded_list() {
        let mut promises = Promises::default();
        for bytes in (0..1_000).rev() {
            promises.say(left(2 * bytes), Amount::ZERO, 1);
        }
        assert_eq!((promises.said.len(), promises.open()), (SAID_MAX, data(999)));
        promises.heard(1_000);
        assert_eq!((promises.said.len(), promises.open()), (1, data(0)));
    }

    #[test]
    fn what_was_promised_is_kept_until_less_has_been_heard() {
        let mut promises = Promises::default();
        let first = promises.say(left(100), Amount::ZERO, 1);
        assert_eq!(promises.open(), data(50));
        let second = promises.say(left(20), Amount::ZERO, 1);
        assert_eq!((second.limit, promises.open()), (data(10), data(50)));
        promises.received(price(5));
        promises.heard(first.seq);
        assert_eq!(promises.open(), data(45));
        promises.heard(second.seq);
        assert_eq!(promises.open(), data(5));
        // A confirmation of an announcement that was never made is ignored.
        promises.heard(9);
        assert_eq!(promises.open(), data(5));
        // A higher limit voids the announcements before it.
        promises.say(left(100), Amount::ZERO, 1);
        assert_eq!((promises.open(), promises.said.len()), (data(50), 1));
    }

    /// All grants together fit into the store, whatever the order in which announcements, changes and
    /// confirmations arrive.
    #[test]
    fn several_senders_never_share_a_promise() {
        for seed in 0..200_u64 {
            let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
            let mut draw = |below: u64| {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                random % below
            };
            let mut room = 1_000_u64;
            let mut links: Vec<(Promises, Spending)> = (0..3).map(|_| Default::default()).collect();
            let mut to_sender: Vec<VecDeque<Credit>> = vec![VecDeque::new(); 3];
            let mut to_receiver: Vec<VecDeque<u64>> = vec![VecDeque::new(); 3];
            let mut heard: Vec<VecDeque<u64>> = vec![VecDeque::new(); 3];
            for _ in 0..400 {
                let n = draw(3) as usize;
                match draw(6) {
                    0 => {
                        let others = (0..3).filter(|at| *at != n).map(|at| links[at].0.open());
                        let others = others.fold(Amount::ZERO, Amount::plus);
                        let credit = links[n].0.say(left(room), others, 3);
                        to_sender[n].push_back(credit);
                    }
                    1 => {
                        if let Some(credit) = to_sender[n].pop_front() {
                            links[n].1.told(NOW, credit);
                        }
                    }
                    2 => {
                        let takes = draw(60);
                        if links[n].1.has_room_for(data(takes), Amount::ZERO) == SpaceCheck::Yes {
                            links[n].1.sent(price(takes));
                            to_receiver[n].push_back(takes);
                        }
                    }
                    3 => {
                        if let Some(takes) = to_receiver[n].pop_front() {
                            links[n].0.received(price(takes));
                            room = room.checked_sub(takes).expect("what was promised fits");
                        }
                    }
                    4 => heard[n].extend(links[n].1.heard()),
                    _ => {
                        if let Some(seq) = heard[n].pop_front() {
                            links[n].0.heard(seq);
                        }
                    }
                }
                let promised =
                    links.iter().map(|(promises, _)| promises.open()).fold(Amount::ZERO, Amount::plus);
                assert!(promised.fits(data(room)), "seed {seed}: {promised:?} of {room} were promised");
            }
        }
    }
}
