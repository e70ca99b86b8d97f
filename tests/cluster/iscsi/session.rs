//! An initiator with one command at a time.

#[allow(dead_code, reason = "the tests of the core use the rest")]
#[path = "../../../crates/iscsi/tests/all/initiator.rs"]
pub mod commands;

use crate::harness::SOON;
use bytes::BytesMut;
use cairn_iscsi::login::chap_response;
use cairn_iscsi::pdu::{DATA_LEN_MAX, Decoded, Digests, FINAL, Header, Pdu, field, opcode};
use commands::{Command, Reply, UNIT_ATTENTION};
use data_encoding::HEXLOWER;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Error, Read, Result, Write};
use std::net::TcpStream;

pub struct Session {
    pub socket: TcpStream,
    input: BytesMut,
    digests: Digests,
    commands: u32,
}

impl Session {
    /// Logs in with both digests, and follows redirects. `access` is the output of `iscsi connect`.
    pub fn open(portal: &str, access: &Value, initiator: usize) -> Result<Session> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let (own, socket) = (&access["initiators"][initiator], TcpStream::connect(portal)?);
        socket.set_read_timeout(Some(SOON))?;
        let mut session =
            Session { socket, input: BytesMut::new(), digests: Digests::default(), commands: 0 };
        let names = format!("InitiatorName={} TargetName={}", text(&own["name"]), text(&access["iqn"]));
        if let Some(owner) = session.log_in(0, &format!("{names} AuthMethod=CHAP"))?.get("TargetAddress") {
            return Session::open(owner.trim_end_matches(",1"), access, initiator);
        }
        let keys = session.log_in(0, "CHAP_A=5")?;
        let challenge = HEXLOWER.decode(&keys["CHAP_C"].as_bytes()[2..]).unwrap();
        let response = HEXLOWER.encode(&chap_response(
            keys["CHAP_I"].parse().unwrap(),
            &text(&own["secret"]),
            &challenge,
        ));
        session.log_in(0x81, &format!("CHAP_N=cairn CHAP_R=0x{response}"))?;
        session.log_in(0x87, "HeaderDigest=CRC32C DataDigest=CRC32C")?;
        session.digests = Digests { header: true, data: true };
        Ok(session)
    }

    fn log_in(&mut self, flags: u8, keys: &str) -> Result<BTreeMap<String, String>> {
        self.send(&Pdu {
            header: Header::new(0x40 | opcode::LOGIN, flags, 0),
            data: keys.replace(' ', "\0").into(),
        })?;
        let Pdu { header, data } = self.receive()?;
        if header.0[36] > 1 {
            return Err(Error::other(format!("status {:02x}{:02x}", header.0[36], header.0[37])));
        }
        let pairs = std::str::from_utf8(&data).unwrap().split('\0').filter_map(|pair| pair.split_once('='));
        Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    fn send(&mut self, pdu: &Pdu) -> Result<()> {
        let mut out = BytesMut::new();
        pdu.put(self.digests, &mut out);
        self.socket.write_all(&out)
    }

    fn receive(&mut self) -> Result<Pdu> {
        loop {
            match Pdu::decode(&mut self.input, self.digests, DATA_LEN_MAX).map_err(Error::other)? {
                Decoded::Pdu(pdu) => return Ok(pdu),
                Decoded::Needs(len) => {
                    let mut more = vec![0; len];
                    self.socket.read_exact(&mut more)?;
                    self.input.extend_from_slice(&more);
                }
            }
        }
    }

    pub fn begin(&mut self, command: &Command) -> Result<()> {
        self.commands += 1;
        self.send(&command.pdu(self.commands - 1))
    }

    /// Sends a NOP-Out, and waits for any PDU.
    pub fn ping(&mut self) -> Result<()> {
        let header = Header::new(0x40 | opcode::NOP_OUT, FINAL, 1 << 30)
            .with(field::TRANSFER_TAG, u32::MAX)
            .with(field::CMD_SN, self.commands);
        self.send(&Pdu { header, data: Default::default() })?;
        self.receive().map(drop)
    }

    pub fn ask_once(&mut self, command: &Command) -> Result<Reply> {
        self.begin(command)?;
        loop {
            if let Some(reply) = Reply::of(&self.receive()?) {
                return Ok(reply);
            }
        }
    }

    /// Repeats the command after unit attentions.
    #[track_caller]
    pub fn ask(&mut self, command: &Command) -> Reply {
        loop {
            let reply = self.ask_once(command).unwrap();
            if reply.sense[0] != UNIT_ATTENTION {
                return reply;
            }
        }
    }
}
