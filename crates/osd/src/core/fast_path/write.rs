//! A fast-path write: one range of an object that no snapshot needs as it is.

use super::Declined;
use super::header::{Inline, LoggedWrite, WriteHeader};
use crate::core::Durable;
use crate::core::client::{Answer, Op, Remembered};
use crate::core::hosted_pg::HostedPg;
use crate::core::peers::Incoming;
use crate::core::space::admission::is_marked_full;
use crate::core::space::credit::Price;
use crate::core::{Effect, Osd, PeerMessage};
use crate::object::{Info, ObjectState, merged_by_write};
use crate::persist::JournalValues;
use cairn_coding::Coded;
use cairn_pg::{Canary, ClientOp, DirtyRange, LogEntry, ObjectKey, Order, PersistToken};
use cairn_pg::{Stored, Version};
use cairn_types::Epoch;
use cairn_types::{OsdId, PgId};
use cairn_wire::op::{OpFlags, OpKind, OpOutput, OpResult};
use cairn_wire::{ErrorCode, Payload, Segment};
use std::sync::Arc;

/// The offset and the data of a request that only overwrites whole blocks of an object.
fn range<'a>(op: &'a Op, state: &ObjectState) -> Result<(u64, &'a Segment), Declined> {
    let request = &op.request;
    let ([data], Some(&OpKind::Write { offset, len })) =
        (op.payload.segments(), request.ops.last().map(|last| &last.kind))
    else {
        return Err(Declined::Compound);
    };
    if len != data.data().len() as u64
        || request.flags.contains(OpFlags::FULL_TRY)
        || request.flags.contains(OpFlags::BULK)
    {
        return Err(Declined::Compound);
    }
    if op.follows_refused {
        return Err(Declined::NoRoom);
    }
    if !state.exists() || !state.lost().is_empty() || state.has_gap_in(offset..offset.saturating_add(len)) {
        return Err(Declined::NoObject);
    }
    if [offset, offset.saturating_add(len)].iter().any(|edge| merged_by_write(*edge, state.size()).is_some())
    {
        return Err(Declined::PartialBlock);
    }
    if request.snaps.ids.first().is_some_and(|newest| newest.0 > state.info().snap_seq) {
        return Err(Declined::NeedsClone);
    }
    Ok((offset, data))
}

/// Returns the object's info after a write, and the answer. The write may follow a hint, which librbd sends, and a check
/// that the object exists, which a clone needs.
fn execute(op: &Op, state: &ObjectState, next_version: u64) -> Result<(Info, Remembered), Declined> {
    let (request, before) = (&op.request, *state.info());
    let (_, others) = request.ops.split_last().ok_or(Declined::Compound)?;
    let (code, user_version) = (ErrorCode::OK, next_version.max(before.user_version.saturating_add(1)));
    let mut info = Info {
        user_version,
        mtime: request.mtime,
        snap_seq: before.snap_seq.max(request.snaps.seq),
        ..before
    };
    let mut results = Vec::with_capacity(request.ops.len());
    for other in others {
        let output = match other.kind {
            OpKind::Stat => OpOutput::Stat { size: state.size(), mtime: before.mtime },
            OpKind::SetAllocHint { object_len, write_len } => {
                (info.expected_object_len, info.expected_write_len) = (object_len, write_len);
                OpOutput::None
            }
            _ => return Err(Declined::Compound),
        };
        results.push(OpResult { code, output });
    }
    results.push(OpResult { code, output: OpOutput::None });
    Ok((info, Remembered { code, user_version, results: results.into() }))
}

/// The coded sectors after a write; `None` if that begins or ends inside one of them.
#[cold]
fn coded_after(before: &Coded, offset: u64, data: &Segment) -> Option<Arc<Coded>> {
    let (mut after, end) = (before.clone(), offset.checked_add(data.data().len() as u64)?);
    after.clear(offset..end);
    (!before.is_split_by(offset) && !before.is_split_by(end)).then(|| after.into())
}

/// Returns `None` if the header has no place for the names.
#[inline(always)]
fn header_of(
    op: &Op,
    order: Order,
    (offset, size_before): (u64, u64),
    info: Info,
    result: Inline,
) -> Option<WriteHeader> {
    let mut header = WriteHeader {
        pgid: op.pgid,
        order,
        request: op.request.request,
        answered_below: op.request.answered_below,
        offset,
        size_before,
        info,
        hash: op.object.hash,
        namespace: Inline::EMPTY,
        name: Inline::EMPTY,
        result,
    };
    header.namespace.fill(op.object.namespace.as_bytes())?;
    header.name.fill(op.object.name.as_bytes())?;
    op.object.key.is_empty().then_some(header)
}

impl HostedPg {
    #[inline(always)]
    fn entry_of(&self, header: &WriteHeader, object: ObjectKey, data: &Segment) -> LogEntry {
        let mut entry = header.entry(object, data);
        self.pg.fit_to_level(&mut entry);
        entry
    }

    /// What the store gets of the write that was just logged.
    #[inline(always)]
    fn logged(
        &mut self,
        header: &WriteHeader,
        token: PersistToken,
        (data, coded): (Segment, Option<Arc<Coded>>),
    ) -> LoggedWrite {
        let entry = self.pg.log().newest().expect("it was just logged");
        let (object, journal) = (entry.object.clone(), JournalValues::of(self.pg.info(), entry));
        self.will_change(token, object.clone());
        let WriteHeader { pgid, order: Order { version, .. }, offset, info, .. } = *header;
        LoggedWrite { token, pgid, version, object, journal, offset, data, info, coded }
    }
}

impl Osd {
    /// On the primary: starts a write, or leaves everything as it is.
    pub(super) fn start_fast_write(&mut self, pgid: PgId, ordered: &ClientOp) -> Result<(), Declined> {
        if !self.may_take_fast_path() {
            return Err(Declined::Off);
        }
        let (Some(map), Some(op), Some(group)) =
            (self.maps.current(), self.ops.get_mut(&ordered.id), self.pgs.get_mut(&pgid))
        else {
            return Err(Declined::NotNext);
        };

        // Order and execute.
        let state = self.cache.get(pgid, &op.object).ok_or(Declined::NotCached)?;
        let order =
            group.pg.order_fast_write(self.now, ordered, state.stored_version()).ok_or(Declined::NotNext)?;
        let (offset, data) = range(op, state)?;
        let (info, remembered) = execute(op, state, order.version.version)?;
        let coded = match state.coded() {
            Some(before) => Some(coded_after(before, offset, data).ok_or(Declined::PartialBlock)?),
            None => None,
        };
        let result = remembered.encode_inline(&mut group.results).ok_or(Declined::TooLarge)?;
        let header = header_of(op, order, (offset, state.size()), info, result).ok_or(Declined::TooLarge)?;
        if !header.fits(data, self.config.record_bytes_max) {
            return Err(Declined::TooLarge);
        }

        // Check the space. The exact sum of the credit that peers have is costly, so its upper bound is tried first.
        let price = header.price(data, coded.as_deref());
        let (takes, before) = (price.counted.plus(price.surcharge), self.admission.reserved);
        let fits_beside =
            |promised| self.fullness.has_ample_room(takes, before.plus(promised), self.config.failsafe_full);
        if is_marked_full(map, pgid)
            || !self.peers.have_room_for(group.pg.fast_replicas(), takes, before)
            || !fits_beside(self.peers.promised_at_most()) && !fits_beside(self.peers.promised())
        {
            return Err(Declined::NoRoom);
        }

        // Log, send and store. Nothing has changed before.
        let entry = group.entry_of(&header, op.object.clone(), data);
        let token = group.pg.log_fast_write(ordered.id, entry);
        for &osd in group.pg.fast_replicas() {
            self.peers.send_made(
                self.now.steady,
                osd,
                price,
                map,
                &mut self.out,
                #[inline(always)]
                |seq| PeerMessage::Write { seq, header, data: data.clone(), coded: coded.clone() },
            );
        }
        // The next write of the object goes by the cache, and need not wait for this one.
        if !Canary::StaleHandle.is_on() {
            (state.version, state.size, state.info) = (order.version, header.size_after(data), info);
            state.coded.clone_from(&coded);
        }
        let write = group.logged(&header, token, (data.clone(), coded));
        op.answer = Some(Answer { remembered, data: Payload::none() });
        self.store_fast_write(write, price);
        Ok(())
    }

    /// On a replica: stores a write of the primary.
    #[inline(always)]
    pub(in crate::core) fn replicate_fast_write(
        &mut self,
        from: OsdId,
        header: &WriteHeader,
        data: Segment,
        coded: Option<Arc<Coded>>,
        price: Price,
    ) {
        let Some((group, object)) = self.accept_fast_write(from, header, &data) else {
            let message = header.to_message(data, coded.as_deref());
            return self.deliver(Incoming { from, pgid: header.pgid, message });
        };
        let entry = group.entry_of(header, object, &data);
        let token = group.pg.log_replicated_write(from, &header.order, entry);
        let write = group.logged(header, token, (data, coded));
        self.heard_of_client();
        self.cache.remove(header.pgid, &write.object);
        self.store_fast_write(write, price);
    }

    #[inline(always)]
    fn accept_fast_write(
        &mut self,
        from: OsdId,
        header: &WriteHeader,
        data: &Segment,
    ) -> Option<(&mut HostedPg, ObjectKey)> {
        (self.may_take_fast_path() && self.is_up()).then_some(())?;
        let (group, order) = (self.pgs.get_mut(&header.pgid)?, &header.order);
        let object = match group.pg.log().get(order.prior_version) {
            Some(prior) if header.names(&prior.object) => prior.object.clone(),
            _ => header.object(),
        };
        let end = header.offset.saturating_add(data.data().len() as u64);
        let reach = DirtyRange::default().with(header.offset.min(header.size_before), end);
        group.pg.accepts_fast_write(self.now, from, order, &object, Some(reach)).then_some((group, object))
    }

    #[inline(always)]
    fn store_fast_write(&mut self, write: LoggedWrite, price: Price) {
        self.store_waits.handed_in(self.now.steady.0);
        self.fullness.handed_in(price.counted.plus(price.surcharge));
        self.out.push(Effect::PersistWrite(write));
    }

    /// On each copy: goes on with a write that the store has made durable.
    #[inline(always)]
    pub(in crate::core) fn end_fast_write(&mut self, pgid: PgId, stored: Stored) {
        match stored {
            Stored::Reply(to, epoch, version) => {
                self.peers.note_durable(to, Durable { pgid, epoch, version })
            }
            Stored::Confirm(version) => self.confirm(self.whoami(), pgid, version),
        }
    }

    /// On the primary: takes the reply of a replica.
    pub(in crate::core) fn confirm_fast_reply(
        &mut self,
        from: OsdId,
        pgid: PgId,
        epoch: Epoch,
        version: Version,
    ) -> Option<()> {
        let is_plain = self.has_fast_path
            && self.is_up()
            && self.pgs.get_mut(&pgid)?.pg.accepts_fast_reply(self.now, epoch);
        is_plain.then(|| self.confirm(from, pgid, version))
    }

    /// Answers the writes for which this copy was the last.
    fn confirm(&mut self, copy: OsdId, pgid: PgId, version: Version) {
        let group = self.pgs.get_mut(&pgid).expect("it has just been asked");
        if group.pg.confirm_fast_writes(copy, version, &mut self.pg_effects) {
            group.reschedule(&mut self.pg_wakeups);
        }
        if !self.pg_effects.is_empty() {
            let effects = std::mem::take(&mut self.pg_effects);
            self.carry_out_all(pgid, effects);
        }
    }
}
