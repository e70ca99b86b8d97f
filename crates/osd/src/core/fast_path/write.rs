//! A fast-path write: one range of an object that no snapshot needs as it is.

use super::Declined;
use super::header::{Inline, LoggedWrite, WriteHeader};
use crate::core::Durable;
use crate::core::client::{Answer, Op, Remembered};
use crate::core::peers::Incoming;
use crate::core::space::admission::is_marked_full;
use crate::core::space::credit::Price;
use crate::core::{Effect, Osd, PeerMessage};
use crate::object::{Info, ObjectState, merged_by_write};
use bytes::Bytes;
use cairn_coding::Coded;
use cairn_pg::{Canary, ClientOp, DirtyRange, LogEntry, OpId, PersistToken};
use cairn_pg::{Stored, Version};
use cairn_types::Epoch;
use cairn_types::{OsdId, PgId};
use cairn_wire::op::{OpFlags, OpKind, OpOutput, OpResult};
use cairn_wire::{ErrorCode, Payload, Segment};
use std::sync::Arc;

/// A write that has passed all checks. Nothing has changed yet.
struct Prepared {
    header: WriteHeader,
    data: Segment,
    /// The object's coded sectors afterwards.
    coded: Option<Arc<Coded>>,
    /// The answer, and its form for the log.
    remembered: Remembered,
    result: Bytes,
}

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

impl Osd {
    /// On the primary: starts a write, or leaves everything as it is.
    pub(super) fn start_fast_write(&mut self, pgid: PgId, ordered: &ClientOp) -> Result<(), Declined> {
        let write = self.prepare_fast_write(pgid, ordered)?;
        let price = write.header.price(&write.data, write.coded.as_deref());
        if !self.has_room_for_fast_write(pgid, price) {
            return Err(Declined::NoRoom);
        }
        self.submit_fast_write(ordered.id, write, price);
        Ok(())
    }

    /// Orders and executes a write.
    #[inline]
    fn prepare_fast_write(&mut self, pgid: PgId, ordered: &ClientOp) -> Result<Prepared, Declined> {
        if !self.may_take_fast_path() {
            return Err(Declined::Off);
        }
        let (op, group) = self.ops.get(&ordered.id).zip(self.pgs.get_mut(&pgid)).ok_or(Declined::NotNext)?;
        let state = self.cache.get(pgid, &op.object).ok_or(Declined::NotCached)?;
        let order =
            group.pg.order_fast_write(self.now, ordered, state.stored_version()).ok_or(Declined::NotNext)?;
        let (offset, data) = range(op, state)?;
        let (info, remembered) = execute(op, state, order.version.version)?;
        let coded = match state.coded() {
            Some(before) => Some(coded_after(before, offset, data).ok_or(Declined::PartialBlock)?),
            None => None,
        };
        let (result, ()) = group.results.encode(|out| remembered.encode_into(out));
        let header = WriteHeader {
            pgid,
            order,
            request: ordered.request,
            answered_below: ordered.answered_below,
            offset,
            size_before: state.size(),
            info,
            hash: op.object.hash,
            namespace: Inline::of(op.object.namespace.as_bytes()).ok_or(Declined::TooLarge)?,
            name: Inline::of(op.object.name.as_bytes()).ok_or(Declined::TooLarge)?,
            result: Inline::of(&result).ok_or(Declined::TooLarge)?,
        };
        // The header has no place for a locator key.
        if !op.object.key.is_empty() || !header.fits(data, self.config.record_bytes_max) {
            return Err(Declined::TooLarge);
        }
        Ok(Prepared { header, data: data.clone(), coded, remembered, result })
    }

    #[inline]
    fn has_room_for_fast_write(&mut self, pgid: PgId, price: Price) -> bool {
        let Some((map, group)) = self.maps.current().zip(self.pgs.get(&pgid)) else { return false };
        let (takes, before) = (price.counted.plus(price.surcharge), self.admission.reserved);
        let fits_beside =
            |promised| self.fullness.has_ample_room(takes, before.plus(promised), self.config.failsafe_full);
        // The exact sum of the credit that peers have is costly, so its upper bound is tried first.
        !is_marked_full(map, pgid)
            && self.peers.have_room_for(group.pg.replicas(), takes, before)
            && (fits_beside(self.peers.promised_at_most()) || fits_beside(self.peers.promised()))
    }

    /// Logs a write, sends it to the replicas, and hands it to the store.
    #[inline]
    fn submit_fast_write(&mut self, id: OpId, write: Prepared, price: Price) {
        const PREPARED: &str = "the write has just been prepared with it";
        let Prepared { header, data, coded, remembered, result } = write;
        let (map, op) = (self.maps.current().expect(PREPARED), self.ops.get_mut(&id).expect(PREPARED));
        let group = self.pgs.get_mut(&header.pgid).expect(PREPARED);
        let mut entry = header.entry(op.object.clone(), result, &data);
        group.pg.fit_to_level(&mut entry);
        let token = group.pg.log_fast_write(id, &entry);
        for osd in group.pg.replicas() {
            let message = PeerMessage::Write { seq: 0, header, data: data.clone(), coded: coded.clone() };
            self.peers.send_numbered(self.now.steady, osd, (message, price), map, &mut self.out);
        }
        // The next write of the object goes by the cache, and need not wait for this one.
        if !Canary::StaleHandle.is_on() {
            let state = self.cache.get(header.pgid, &op.object).expect(PREPARED);
            (state.version, state.size, state.info) =
                (header.order.version, header.size_after(&data), header.info);
            state.coded.clone_from(&coded);
        }
        op.answer = Some(Answer { remembered, data: Payload::none() });
        self.store_fast_write(&header, (data, coded, price), entry, token);
    }

    /// On a replica: stores a write of the primary.
    pub(in crate::core) fn replicate_fast_write(
        &mut self,
        from: OsdId,
        header: &WriteHeader,
        data: Segment,
        coded: Option<Arc<Coded>>,
        price: Price,
    ) {
        match self.log_replicated_write(from, header, &data) {
            Some((entry, token)) => {
                self.heard_of_client();
                self.cache.remove(header.pgid, &entry.object);
                self.store_fast_write(header, (data, coded, price), entry, token);
            }
            None => self.deliver(Incoming {
                from,
                pgid: header.pgid,
                message: header.to_message(data, coded.as_deref()),
            }),
        }
    }

    fn log_replicated_write(
        &mut self,
        from: OsdId,
        header: &WriteHeader,
        data: &Segment,
    ) -> Option<(LogEntry, PersistToken)> {
        (self.may_take_fast_path() && self.is_up()).then_some(())?;
        let (group, order) = (self.pgs.get_mut(&header.pgid)?, &header.order);
        let known = group.pg.log().get(order.prior_version).map(|entry| &entry.object);
        let object = known.filter(|object| header.names(object)).cloned().unwrap_or_else(|| header.object());
        let end = header.offset.saturating_add(data.data().len() as u64);
        let reach = DirtyRange::default().with(header.offset.min(header.size_before), end);
        group.pg.accepts_fast_write(self.now, from, order, &object, Some(reach)).then_some(())?;
        let result = group.results.copy(&header.result);
        let mut entry = header.entry(object, result, data);
        group.pg.fit_to_level(&mut entry);
        let token = group.pg.log_replicated_write(from, order, &entry);
        Some((entry, token))
    }

    fn store_fast_write(
        &mut self,
        header: &WriteHeader,
        (data, coded, price): (Segment, Option<Arc<Coded>>, Price),
        entry: LogEntry,
        token: PersistToken,
    ) {
        let group = self.pgs.get_mut(&header.pgid).expect("it has just logged the write");

        group.will_change(token, entry.object.clone());
        self.store_waits.handed_in(self.now.steady.0);
        self.fullness.handed_in(price.counted.plus(price.surcharge));
        let (pg_info, offset, info) = (group.pg.info().clone(), header.offset, header.info);
        self.out.push(Effect::PersistWrite(LoggedWrite { token, pg_info, entry, offset, data, info, coded }));
    }

    /// On each copy: goes on with a write that the store has made durable.
    pub(in crate::core) fn end_fast_write(&mut self, pgid: PgId, token: PersistToken) -> Option<()> {
        (self.may_take_fast_path() && !self.trims.has_turn(pgid)).then_some(())?;
        match self.pgs.get_mut(&pgid)?.pg.end_fast_write(self.now, token)? {
            Stored::Reply(to, epoch, version) => {
                self.peers.note_durable(to, Durable { pgid, epoch, version })
            }
            Stored::Confirm(version) => self.confirm(self.whoami(), pgid, version),
        }
        Some(())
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
