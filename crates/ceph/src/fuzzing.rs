//! The body of the fuzz target for frames, handshakes, tickets and the messages of monitors.

use crate::connection::Receiver;
use crate::frame::{Cipher, Decoder, Encoder};
use crate::handshake::{BANNER, Handshake, Need, REVISION_1, Role};
use crate::monitor::Ask;
use crate::{Message, addr, cephx, crc, encode};
use bytes::{Bytes, BytesMut};
use cairn_mon_api::ceph::{Key, Service};
use cairn_types::KeyHash;
use cairn_wire::ceph::Reader;
use std::collections::VecDeque;

const KEY: Key = Key([7; 16]);

/// The first byte selects a decoder. None may panic, and nobody gets through a handshake without a key.
pub fn connection(bytes: &[u8]) {
    let [which, kind, rest @ ..] = bytes else { return };
    let cipher = || (kind & 1 == 1).then(|| Cipher::pair(&[3; 64])).map(|[cipher, _]| cipher);
    match which % 7 {
        0 => greet(Role::Monitor(Box::new(|_| vec![(KeyHash([0; 32]), KEY)])), *kind, rest),
        1 => greet(Role::Service(Service::Osd, 0, [(0, KEY)].into()), *kind, rest),
        2 => receive(cipher(), frames(cipher(), rest)),
        3 => {
            let (preamble, rest) = rest.split_at(rest.len().min(28));
            receive(None, [preamble, &crc(0, preamble).to_le_bytes(), rest].concat()[..].into());
        }
        4 => {
            let message = Message::new((*kind).into(), 2, 1, |out| _ = out.put(rest));
            _ = (Ask::decode(&message), crate::monitor::mgr_command(&message));
        }
        5 => _ = addr::skip_list(&mut Reader::new(rest)),
        _ => _ = cephx::decrypt(&KEY, rest),
    }
}

/// Makes valid frames, each from a tag, two lengths and two segments.
fn frames(cipher: Option<Cipher>, mut bytes: &[u8]) -> BytesMut {
    let (mut encoder, mut out) = (Encoder { cipher }, VecDeque::new());
    while let [tag, first, second, rest @ ..] = bytes {
        let (first, rest) = rest.split_at(rest.len().min((*first).into()));
        let (second, rest) = rest.split_at(rest.len().min((*second).into()));
        encoder.encode(*tag, first, [&[Bytes::copy_from_slice(second)], &[], &[]], &mut out);
        bytes = rest;
    }
    out.into_iter().flatten().collect()
}

fn receive(cipher: Option<Cipher>, mut input: BytesMut) {
    let mut receiver = Receiver { decoder: Decoder::new(1 << 16) };
    receiver.decoder.cipher = cipher;
    while let Ok(Some(_)) = receiver.receive(&mut input) {}
    assert!(receiver.wanted() < 1 << 17);
}

fn greet(role: Role, kind: u8, bytes: &[u8]) {
    let mut input = BytesMut::from(bytes);
    if kind != 0 {
        input = encode(|out| _ = out.put(BANNER).u64(REVISION_1).u64(0).put(&frames(None, bytes))).into();
    }
    // The fuzzer sees the values in comparisons. As in life, the next attempt has another challenge.
    let mut entropy = [0; 32];
    entropy[..4].copy_from_slice(&crc(0, bytes).to_le_bytes());
    let mut handshake = Handshake::new(role, ([127, 0, 0, 1], 1).into(), entropy);
    assert!(matches!(handshake.advance(&mut input), Ok(Need::Bytes) | Err(_)));
    assert!(handshake.output().len() < 8 << 10);
}
