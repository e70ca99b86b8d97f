//! Text requests, by which an initiator learns its targets, and the sessions that have nothing else.

use crate::login::{Agreed, Directory, PORTAL_GROUP};
use crate::pdu::{FINAL, Header, NO_TAG, Pdu, field, opcode};
use crate::text::{pairs, put};
use bytes::{Bytes, BytesMut};
use std::net::SocketAddr;

/// The part of a text response that did not fit into its first PDUs.
#[derive(Default)]
pub struct Texts(Bytes);

impl Texts {
    /// `listed` returns the targets to tell of, and their portals.
    pub fn answer(
        &mut self,
        request: &Pdu,
        agreed: &mut Agreed,
        listed: impl FnOnce(&Agreed) -> (Vec<String>, Vec<SocketAddr>),
    ) -> Pdu {
        const CONTINUE: u8 = 0x40;
        if request.header.word(field::TRANSFER_TAG) == NO_TAG {
            let (keys, mut out) = (pairs(&request.data).unwrap_or_default(), BytesMut::new());
            for (key, _) in keys.iter().filter(|(key, _)| *key != "SendTargets") {
                put(&mut out, key, "NotUnderstood");
            }
            if let Some((_, wanted)) = keys.iter().find(|(key, _)| *key == "SendTargets") {
                let (mut targets, portals) = listed(agreed);
                targets.retain(|name| matches!(*wanted, "All" | "") || wanted.eq_ignore_ascii_case(name));
                for name in targets {
                    put(&mut out, "TargetName", name);
                    for portal in &portals {
                        put(&mut out, "TargetAddress", format_args!("{portal},{PORTAL_GROUP}"));
                    }
                }
            }
            self.0 = out.freeze();
        }
        let part = self.0.split_to(self.0.len().min(agreed.data_max));
        let (flags, tag) = if self.0.is_empty() { (FINAL, NO_TAG) } else { (CONTINUE, 1) };
        let header = Header::new(opcode::TEXT_RESPONSE, flags, request.header.task_tag());
        agreed.sequence.status(header.with(field::TRANSFER_TAG, tag), part)
    }
}

/// A discovery session. It ends with a logout response.
pub struct Discovery {
    agreed: Agreed,
    texts: Texts,
}

impl Discovery {
    pub fn new(agreed: Agreed) -> Discovery {
        Discovery { agreed, texts: Texts::default() }
    }

    pub fn receive(&mut self, request: &Pdu, directory: &impl Directory) -> Option<Pdu> {
        let Agreed { sequence, data_max, .. } = &mut self.agreed;
        if !sequence.admit(&request.header) {
            return None;
        }
        sequence.reopen(0);
        match request.header.opcode() {
            opcode::NOP_OUT => sequence.echo(request, *data_max),
            opcode::LOGOUT => Some(sequence.logout(&request.header)),
            opcode::TEXT => Some(self.texts.answer(request, &mut self.agreed, |agreed| {
                (directory.targets(&agreed.initiator), directory.portals())
            })),
            _ => Some(sequence.reject(&request.header)),
        }
    }
}
