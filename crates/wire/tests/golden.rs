//! Compares the encodings of handshakes, frames and all kinds of messages with recorded bytes.

mod recorded;

use bytes::{Bytes, BytesMut};
use cairn_types::{EntityName, Fsid};
use cairn_wire::handshake::{Handshake, Hello, Offer, Refusal, RefusalCode, Welcome};
use cairn_wire::registry::KINDS;
use cairn_wire::{Echo, Frame, FrameDecoder, KeepAlive, Lane, LaneSet, Payload, RequestId, Segment};
use recorded::compare;

fn fsid() -> Fsid {
    "3f2a6c1e-8b1d-4a57-9c0e-5d2f7b8a9c10".parse().unwrap()
}

fn name(text: &str) -> EntityName {
    text.parse().unwrap()
}

#[test]
fn every_kind_encodes_as_recorded() {
    recorded::compare_kinds(KINDS);
}

#[test]
fn every_recorded_form_is_read() {
    recorded::read_kinds(KINDS);
}

#[test]
fn handshakes_encode_as_frozen() {
    let offer = Offer {
        version_min: 1,
        version_max: 3,
        features: 0x10,
        required: 0x20,
        fsid: fsid(),
        name: name("osd.12"),
        incarnation: 0x0102_0304_0506_0708,
    };
    let connection = *b"0123456789abcdef";
    let hello = Hello { offer, connection, lane: Lane::Recovery, lanes: LaneSet::ALL, host: None };
    let of_host = Hello { host: Some("n1".parse().unwrap()), ..hello.clone() };
    let welcome = Welcome { version: 2, features: 0x10, fsid: fsid(), name: name("mon.a"), incarnation: 9 };
    let refusal = Refusal {
        code: RefusalCode::VERSION,
        version_min: 4,
        version_max: 5,
        text: "mon.a speaks protocol versions 4 to 5".into(),
    };
    for (file, message) in [
        ("handshake-hello", Handshake::Hello(hello)),
        ("handshake-hello-host", Handshake::Hello(of_host)),
        ("handshake-welcome", Handshake::Welcome(welcome)),
        ("handshake-refusal", Handshake::Refusal(refusal)),
    ] {
        let mut out = BytesMut::new();
        message.encode(&mut out);
        compare(file, &out);
        assert_eq!(Handshake::decode(&mut out), Ok(Some(message)));
        assert!(out.is_empty());
    }
}

#[test]
fn frames_encode_as_recorded() {
    let request = RequestId { client: 1, incarnation: 2, tid: 3 };
    let echo = Echo { request, return_payload: false };
    let payload: Payload = [
        Segment::new(4090, Bytes::from_static(b"across two blocks")).unwrap(),
        Segment::new(8192, Bytes::from_static(b"one")).unwrap(),
    ]
    .into_iter()
    .collect();
    let with_payload = Frame::new(&echo, payload).unwrap();
    let bare = Frame::new(&KeepAlive {}, Payload::none()).unwrap();
    for (file, frame, lane) in
        [("frame-bare", bare, Lane::Control), ("frame-two-segments", with_payload, Lane::Client)]
    {
        let bytes = frame.to_bytes(lane, 0);
        assert_eq!(bytes.len(), frame.wire_len());
        compare(file, &bytes);
        let mut buf = BytesMut::from(bytes);
        assert_eq!(FrameDecoder::new(lane).next(&mut buf).unwrap(), Some(frame));
        assert!(buf.is_empty());
    }
}

#[test]
fn every_level_has_its_recorded_layout() {
    recorded::compare_layouts(|layouts| cairn_wire::registry::visit_kinds(layouts));
}
