//! Messages between monitors: kind 64 of `docs/internals/format/wire.md`. Kinds from 65 on, which clients and daemons
//! use as well, are in `cairn-mon-api`.

use crate::monitor::PeerMessage;
use cairn_paxos::{Ballot, Message, MonId, Slot, Steady};
use serde::{Deserialize, Serialize};

/// A message from one monitor to another.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MonPeer {
    /// Number of the sender. Another monitor may have had the same name before it.
    pub from: MonId,
    /// The message itself.
    pub message: PeerMessage,
}

fn sample_peer_message() -> PeerMessage {
    PeerMessage::Log(Message::Accept {
        ballot: Ballot { round: 3, leader: MonId(1) },
        stamp: Steady(1_000_000),
        decided: Slot(7),
        hash: 0x0102_0304_0506_0708,
        entries: Vec::new(),
    })
}

cairn_wire::kinds! {
    range 64..=64;
    64 MonPeer, version 8, oldest 8, "mon-peer", sample MonPeer { from: MonId(1), message: sample_peer_message() };
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::message::{MonCall, MonLarge, ReadError, from_frame, kind_of, to_frame};
    use cairn_paxos::{Accepted, Command, Proposal, ProposalId};
    use cairn_wire::{Frame, Message as _, Payload};

    fn promise(bytes_each: usize) -> MonPeer {
        let ballot = Ballot { round: 1, leader: MonId(0) };
        let accepted = (1..=16).map(|slot| {
            let payload = cairn_paxos::Payload::from(vec![slot as u8; bytes_each]);
            let id = ProposalId { session: 1, seq: slot };
            let request = cairn_paxos::Request::App(payload);
            let command = Command::Proposal(Proposal { id, born: Slot(0), request });
            Accepted { slot: Slot(slot), ballot, command }
        });
        let (decided, accepted) = (Slot(0), accepted.collect());
        let message = PeerMessage::Log(Message::Promise { ballot, decided, accepted });
        MonPeer { from: MonId(0), message }
    }

    #[test]
    fn a_promise_of_the_largest_entries_travels() {
        for (bytes_each, kind) in
            [(10, MonPeer::KIND), (cairn_paxos::limits::PAYLOAD_BYTES_MAX, MonLarge::KIND)]
        {
            let sent = promise(bytes_each);
            let frame = to_frame(&sent).expect("it fits");
            assert_eq!(frame.kind(), kind);
            assert_eq!(kind_of(&frame).expect("a kind"), MonPeer::KIND);
            assert_eq!(from_frame::<MonPeer>(&frame).expect("it reads"), sent);
            assert!(from_frame::<MonCall>(&frame).is_err());
        }
    }

    #[test]
    fn a_large_message_that_lies_is_refused() {
        let fields = to_frame(&promise(1)).expect("it fits").message_bytes().slice(6..);
        let sound = MonLarge { kind: 64, version: 8, oldest_reader: 8 };
        let read = |large: MonLarge, fields: bytes::Bytes| {
            let frame = Frame::new(&large, Payload::of(0, fields)).expect("a frame");
            from_frame::<MonPeer>(&frame)
        };
        assert_eq!(read(sound, fields.clone()).expect("sound"), promise(1));
        for len in 0..fields.len() {
            assert!(read(sound, fields.slice(..len)).is_err(), "{len} bytes");
        }
        let longer = [&fields[..], &[0]].concat();
        assert!(matches!(read(sound, longer.clone().into()), Err(ReadError::Payload)));
        // A newer version may append fields, unless it declares that older readers cannot read it.
        assert!(read(MonLarge { version: 9, ..sound }, longer.clone().into()).is_ok());
        assert!(read(MonLarge { version: 9, oldest_reader: 9, ..sound }, longer.into()).is_err());
    }
}
