//! The last step of a fold or an unfolding: an operation of the primary, ordered with those of clients.

use super::{Caller, Coding, CodingOp};
use crate::core::client::Remembered;
use crate::core::execute::version;
use crate::core::{Config, Osd};
use crate::object::{Footprint, ObjectState, ReadNeeded, View, check, conversion};
use cairn_coding::task::{Commit, Conversion, Error, Reply};
use cairn_coding::{BlockSet, Canary};
use cairn_pg::{Blob, EntryNote, ObjectChange, OpId, Outcome, Pg};
use cairn_types::{PgId, SnapId};
use cairn_wire::ErrorCode;
use cairn_wire::op::OpKind;

impl Coding {
    pub fn is_commit(&self, id: OpId) -> bool {
        matches!(self.ops.get(&id), Some(CodingOp::Commit(..)))
    }
}

/// The change and the state after it; `None` if clients have done more to the version than write and discard.
fn convert(
    Commit { seen, change }: &Commit,
    view: &View,
    pg: &Pg,
    config: &Config,
) -> Option<(Blob, ObjectState)> {
    let mut state = view.state()?.clone();
    let ignores_rollback = Canary::CommitAfterRollback.is_on();
    let is_same = ignores_rollback
        || state.coded().map(|coded| coded.generation) == seen.coded.as_ref().map(|coded| coded.generation);
    // A new clone must be converted first, or it would share nothing with its head afterwards.
    (state.exists && is_same && state.info.snap_seq == seen.snap_seq && pg.is_everywhere(&seen.object))
        .then_some(())?;
    let change = match change {
        Conversion::Fold(coded) => {
            let (mut coded, mut rewritten) = (state.is_foldable().then(|| coded.clone())?, BlockSet::EMPTY);
            if state.version == seen.version {
                coded.whole_at = state.info.user_version;
            } else if !Canary::PunchRewrittenBlock.is_on() {
                let dirty = pg
                    .patch(&seen.object, state.version, seen.version)
                    .map(|patch| BlockSet::touching(&patch.dirty));
                rewritten = dirty.or(ignores_rollback.then_some(BlockSet::EMPTY))?;
            }
            if Canary::FoldMakesClone.is_on() {
                state.info.snap_seq = 0;
            }
            if Canary::DiscardKeepsBit.is_on() {
                state.coded.clone_from(&seen.coded);
            }
            conversion::fold(
                &mut state,
                coded,
                [&seen.replicated, &rewritten],
                super::tasks::step_blocks(config),
            )
        }
        Conversion::Unfold { blocks, like: None, lost } => {
            conversion::unfold(&mut state, (blocks, lost), (SnapId(0), &BlockSet::EMPTY))?
        }
        Conversion::Unfold { blocks, like: Some((clone, equal)), lost } => {
            let is_there =
                view.state_at(*clone).is_some() && pg.is_everywhere(&version(&seen.object, *clone));
            (is_there && state.size >= seen.size)
                .then(|| conversion::unfold(&mut state, (blocks, lost), (*clone, equal)))??
        }
    };
    Some((change, state))
}

impl Osd {
    pub(super) fn begin_commit(&mut self, caller: Caller, pgid: PgId, commit: Box<Commit>) {
        // It would wait for recovery, and clients' reads behind it.
        if !self.pgs.get(&pgid).is_some_and(|group| group.pg.is_everywhere(&commit.seen.object.head())) {
            return self.reply_to(caller, Reply::Ended(Err(Error::Overtaken)));
        }
        // The request only gives it the order of a blind write.
        match self.own_op(pgid, &commit.seen.object, OpKind::Create { exclusive: false }) {
            Some(id) => {
                drop(self.coding.ops.insert(id, CodingOp::Commit(caller, commit, Err(Error::Overtaken))))
            }
            None => self.reply_to(caller, Reply::Ended(Err(Error::Unavailable))),
        }
    }

    pub(in crate::core) fn execute_commit(&mut self, id: OpId) {
        let (Some(op), Some(CodingOp::Commit(caller, commit, _))) =
            (self.ops.get(&id), self.coding.ops.get(&id))
        else {
            return;
        };
        let Some(before) = op.view.state() else { return self.need(id, [ReadNeeded::Attrs].into()) };
        if let Conversion::Unfold { like: Some((snap, _)), .. } = commit.change
            && op.view.version(snap).is_none()
        {
            return self.need(id, [ReadNeeded::Version { snap }].into());
        }
        let (object, stored_version) = (commit.seen.object.clone(), before.version);
        let group = self.pgs.get(&op.pgid).filter(|_| self.is_task_valid(caller.task));
        let converted = group.and_then(|group| convert(commit, &op.view, &group.pg, &self.config));
        let is_valid = |change: &Blob| {
            check(change, op.pgid, &[(object.clone(), Some(stored_version))], self.config.record_bytes_max)
                .is_ok()
        };
        let Some((payload, after)) = converted.filter(|(change, _)| is_valid(change)) else {
            return self.executed_without_change(id, ErrorCode::OK, Vec::new());
        };
        let frees = !matches!(&commit.change, Conversion::Unfold { blocks, like, .. } if !blocks.is_empty() || like.is_some());
        if self.checks_merged_blocks(id, &payload) {
            return;
        }
        let has_room = frees || self.has_room_to_unfold(id, &payload);
        let (Some(op), Some(CodingOp::Commit(.., result))) =
            (self.ops.get_mut(&id), self.coding.ops.get_mut(&id))
        else {
            return;
        };
        *result = if has_room { Ok(()) } else { Err(Error::Unavailable) };
        if !has_room {
            return self.executed_without_change(id, ErrorCode::OK, Vec::new());
        }
        let footprint = Footprint::of(&payload);
        let (len, dirty) = (Some(after.size), footprint.dirty(after.size, after.size));
        op.after = crate::core::execute::state_to_cache(&footprint, after);
        let note = EntryNote::Recoded;
        let changes =
            [ObjectChange { object, len_before: len, len_after: len, stored_version, dirty, note }].into();
        self.executed(id, Outcome::Change { changes, payload, result: Remembered::default().encode() });
    }
}
