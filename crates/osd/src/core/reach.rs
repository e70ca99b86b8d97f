//! The bytes that an operation concerns. Reads and writes that have none in common pass each other.

use super::Osd;
use crate::object::ObjectState;
use cairn_pg::{DirtyRange, ObjectKey, OpId, OpKind as Kind, Reach};
use cairn_types::PgId;
use cairn_wire::op::{OpFlags, OpRequest};

/// The reach of a request on an object in this state, as far as that is known.
#[inline(always)]
pub(super) fn reach(request: &OpRequest, kind: Kind, state: Option<&ObjectState>) -> Reach {
    let mut blocks = request.blocks()?;
    let coded = state.and_then(ObjectState::coded);
    if kind == Kind::Read {
        // Its shards may go with a write to other sectors.
        if coded.is_some_and(|coded| coded.overlaps(blocks.clone())) {
            return None;
        }
    } else {
        let splits_sector =
            coded.is_some_and(|coded| coded.is_split_by(blocks.start) || coded.is_split_by(blocks.end));
        if kind != Kind::Write || splits_sector || request.flags.contains(OpFlags::BULK) {
            return None;
        }
        // A read of the hole that it leaves was short before.
        blocks.start = blocks.start.min(state.filter(|state| state.exists())?.size());
    }
    Some(DirtyRange::default().with(blocks.start, blocks.end))
}

impl Osd {
    /// Whether an operation concerns more than its group has assumed, because its object has changed since it arrived.
    pub(super) fn reaches_further(&self, id: OpId) -> bool {
        let Some((op, assumed)) = self.ops.get(&id).and_then(|op| Some((op, op.reach?))) else {
            return false;
        };
        reach(&op.request, op.kind, op.view.state()).is_none_or(|now| now.begin < assumed.begin)
    }

    /// Whether a state that was read beside writes is the object's newest.
    pub(super) fn is_newest(&self, pgid: PgId, object: &ObjectKey, state: &ObjectState) -> bool {
        let logged = self.pgs.get(&pgid).and_then(|group| group.pg.log().object_version(object));
        logged.is_none_or(|version| version == state.stored_version())
    }
}
