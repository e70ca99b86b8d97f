//! The list of an object's coded sectors, and messages about shards.

use cairn_coding::Coded;
use cairn_osd::message::{PeerShelf, from_frame, to_frame};
use cairn_wire::{Frame, Payload, codec};

/// Returns whether the bytes are one of them.
pub fn decode(bytes: &[u8]) -> bool {
    let coded = Coded::decode(bytes).map(|mut coded| {
        assert_eq!(Coded::decode(&coded.encode()).as_ref(), Ok(&coded));
        for (offset, len) in coded.ranges(0..u64::MAX) {
            assert!(coded.covers(offset..offset + len));
            coded.clear(offset..offset + len);
        }
        assert!(coded.blocks().is_empty() && coded.mixed().is_empty());
    });
    let message = codec::decode::<PeerShelf>(bytes).ok().and_then(|decoded| {
        let lane = decoded.message.lane();
        let accepted = from_frame(lane, Frame::new(&decoded, Payload::none()).ok()?).ok()?;
        assert_eq!(from_frame(lane, to_frame(accepted.clone()).unwrap()).unwrap(), accepted);
        Some(())
    });
    coded.is_ok() || message.is_some()
}
