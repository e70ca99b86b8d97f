//! The two directions of an authenticated connection. It is *lossy*: nothing is acknowledged or replayed, and the
//! client sends its open requests again on a new one.

use crate::frame::{Decoder, Encoder, Frame};
use crate::{Fault, Message, encode};
use bytes::{Bytes, BytesMut};
use cairn_wire::ceph::Reader;
use std::collections::VecDeque;

const MESSAGE: u8 = 17;
const KEEPALIVE: u8 = 18;
const KEEPALIVE_ACK: u8 = 19;
const ACK: u8 = 20;
const DEFAULT_PRIORITY: u16 = 127;

/// What a client sends.
#[derive(PartialEq, Eq, Debug)]
pub enum Received {
    Message(Message),
    /// A time stamp for [`Sender::keepalive_ack`].
    Keepalive(u64),
}

/// The direction from the client.
pub struct Receiver {
    pub(crate) decoder: Decoder,
}

impl Receiver {
    /// Length that the input must have before [`Receiver::receive`] gets further.
    pub fn wanted(&self) -> usize {
        self.decoder.wanted()
    }

    /// Takes the next thing from `input`, if all of it has arrived.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<Received>, Fault> {
        while let Some(Frame { tag, segments: [header, front, _, data] }) = self.decoder.decode(input)? {
            let mut header = Reader::new(&header);
            match tag {
                MESSAGE => {
                    let (_seq, tid, kind) = (header.u64()?, header.u64()?, header.u16()?);
                    let (_priority, version) = (header.u16()?, header.u16()?);
                    // Padding and offset of the data, acknowledgement, flags.
                    header.take(4 + 2 + 8 + 1)?;
                    let (compat, data) = (header.u16()?, Vec::from_iter((!data.is_empty()).then_some(data)));
                    return Ok(Some(Received::Message(Message { kind, version, compat, tid, front, data })));
                }
                KEEPALIVE => return Ok(Some(Received::Keepalive(header.u64()?))),
                KEEPALIVE_ACK | ACK => {}
                _ => return Err(Fault::Malformed),
            }
        }
        Ok(None)
    }
}

/// The direction to the client.
pub struct Sender {
    pub(crate) encoder: Encoder,
    pub(crate) sent: u64,
}

impl Sender {
    /// Appends the bytes of a message.
    pub fn send(&mut self, message: Message, out: &mut VecDeque<Bytes>) {
        self.sent += 1;
        let header = encode(|out| {
            out.u64(self.sent).u64(message.tid).u16(message.kind).u16(DEFAULT_PRIORITY).u16(message.version);
            out.u32(0).u16(0).u64(0).u8(1).u16(message.compat).u16(0);
        });
        self.encoder.encode(MESSAGE, &header, [&[message.front], &[], &message.data], out);
    }

    /// Appends the answer to a keepalive.
    pub fn keepalive_ack(&mut self, stamp: u64, out: &mut VecDeque<Bytes>) {
        self.encoder.encode(KEEPALIVE_ACK, &stamp.to_le_bytes(), [&[]; 3], out);
    }
}
