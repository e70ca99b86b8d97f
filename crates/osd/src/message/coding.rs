//! The messages of erasure coding.

use super::{PeerMessageError, PeerWrite, no_payload};
use crate::core::{PeerMessage, ShelfMessage, ShelfTag};
use bytes::Bytes;
use cairn_coding::Coded;
use cairn_coding::shelf::{Request, Shelf, Verb, start_of};
use cairn_types::{Epoch, PoolId};
use cairn_wire::{Frame, FrameError, Lane, Payload};
use serde::{Deserialize, Serialize};

/// A fast-path write to an object that has shards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerCodedWrite {
    pub write: PeerWrite,
    /// See [`Coded::encode`].
    pub coded: Bytes,
}

impl PeerCodedWrite {
    #[inline(never)]
    pub(super) fn from_frame(frame: &Frame) -> Result<PeerMessage, PeerMessageError> {
        let PeerCodedWrite { write, coded } = frame.message()?;
        let nonsense = |_| PeerMessageError::Nonsense {
            pgid: write.header.pgid,
            why: "its coded sectors do not decode",
        };
        write.checked(frame.payload().clone(), Some(Coded::decode(&coded).map_err(nonsense)?.into()))
    }
}

/// A request for shards, or its answer. Their blocks are the frame's payload.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PeerShelf {
    /// Number of the message on its lane of this link.
    pub seq: u64,
    pub message: ShelfMessage,
}

impl PeerShelf {
    fn payload(&mut self) -> Option<&mut Payload> {
        match &mut self.message {
            ShelfMessage::Request(_, request) => request.payload(),
            ShelfMessage::Answer(_, answer) => answer.payload(),
            ShelfMessage::Handover(_) => None,
        }
    }

    #[inline(never)]
    pub(super) fn into_frame(mut self) -> Result<Frame, FrameError> {
        let payload = self.payload().map(std::mem::take).unwrap_or_default();
        Frame::new(&self, payload)
    }

    #[inline(never)]
    pub(super) fn from_frame(lane: Lane, frame: Frame) -> Result<PeerMessage, PeerMessageError> {
        let (kind, mut decoded) = (frame.kind(), frame.message::<PeerShelf>()?);
        match decoded.payload() {
            Some(place) => *place = frame.into_payload(),
            None => no_payload(frame.payload())?,
        }
        let PeerShelf { seq, message } = decoded;
        match &message {
            _ if message.lane() != lane => Err(PeerMessageError::Lane { kind, lane }),
            ShelfMessage::Request(_, request) if !request.is_valid() => Err(PeerMessageError::Shelf),
            ShelfMessage::Answer(_, answer) if !answer.is_valid() => Err(PeerMessageError::Shelf),
            ShelfMessage::Handover(message) if !message.is_valid() => Err(PeerMessageError::Shelf),
            _ => Ok(PeerMessage::Shelf { seq, message: message.into() }),
        }
    }

    pub(super) fn sample() -> PeerShelf {
        let shelf = Shelf { pool: PoolId(3), code: 1, position: 2 };
        let request = Request {
            epoch: Epoch(9),
            shelf,
            shard: start_of(shelf.pool, 0x18),
            verb: Verb::Read((62..66).collect()),
        };
        PeerShelf {
            seq: 21,
            message: ShelfMessage::Request(
                ShelfTag { up_from: Epoch(4), number: 5, is_urgent: true },
                request.into(),
            ),
        }
    }
}
