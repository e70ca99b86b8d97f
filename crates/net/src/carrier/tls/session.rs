//! The handshake, by rustls' unbuffered interface.

use super::invalid;
use super::records::{Records, Schedule, whole_record_len};
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedStatus};
use rustls::{CommonState, Error};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Maximum number of received bytes that rustls cannot process yet. Handshake messages have up to 64 KiB.
const PARTIAL_LEN_MAX: usize = 96 << 10;
const READ_LEN: usize = 4 << 10;

/// rustls' state of one side of a connection.
pub(in crate::carrier) enum Session {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

impl Session {
    /// Runs the handshake. Returns the record layer, and the bytes that were received after it.
    pub(super) async fn handshake(
        mut self,
        socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<(Records, Vec<u8>)> {
        let (mut received, mut shown) = (Vec::new(), 0);
        while self.state().is_handshaking() {
            // rustls gets one more record at a time, so that it takes none from after the handshake.
            let next = whole_record_len(&received[shown..]);
            shown += next.unwrap_or(0);
            let (end, mut unsent) = (next.map_or(received.len(), |_| shown), Vec::new());
            let processed = self.process(&mut received[..end], &mut unsent);
            let sent = socket.write_all(&unsent).await;
            let processed = processed.map_err(invalid)?;
            sent?;
            received.drain(..processed);
            shown = shown.saturating_sub(processed);
            if next.is_none() {
                if received.len() > PARTIAL_LEN_MAX {
                    return Err(invalid("a TLS message is too long"));
                }
                received.reserve(READ_LEN);
                if socket.read_buf(&mut received).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
        Ok((self.into_records().map_err(invalid)?, received))
    }

    fn state(&self) -> &CommonState {
        match self {
            Session::Client(client) => client,
            Session::Server(server) => server,
        }
    }

    /// Returns the number of processed bytes. After an error, `unsent` has the alert for the peer.
    fn process(&mut self, received: &mut [u8], unsent: &mut Vec<u8>) -> Result<usize, Error> {
        let mut processed = 0;
        loop {
            match self.step(&mut received[processed..], unsent) {
                Ok((len, true)) => processed += len,
                Ok((len, false)) => return Ok(processed + len),
                Err(error) => {
                    while self.state().wants_write() && self.step(&mut [], unsent).is_ok() {}
                    return Err(error);
                }
            }
        }
    }

    fn step(&mut self, received: &mut [u8], unsent: &mut Vec<u8>) -> Result<(usize, bool), Error> {
        match self {
            Session::Client(client) => handle(client.process_tls_records(received), unsent),
            Session::Server(server) => handle(server.process_tls_records(received), unsent),
        }
    }

    fn into_records(self) -> Result<Records, Error> {
        match self {
            Session::Client(client) => {
                let (secrets, schedule) = client.dangerous_into_kernel_connection()?;
                Records::new(schedule.negotiated_cipher_suite(), secrets, Schedule::Client(schedule))
            }
            Session::Server(server) => {
                let (secrets, schedule) = server.dangerous_into_kernel_connection()?;
                Records::new(schedule.negotiated_cipher_suite(), secrets, Schedule::Server(schedule))
            }
        }
    }
}

/// Returns the number of processed bytes, and whether rustls has more to do.
fn handle<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    unsent: &mut Vec<u8>,
) -> Result<(usize, bool), Error> {
    match status.state? {
        ConnectionState::EncodeTlsData(record) => {
            encode(record, unsent).map_err(|error| Error::General(error.to_string()))?;
        }
        ConnectionState::TransmitTlsData(transmit) => transmit.done(),
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => {
            return Ok((status.discard, false));
        }
        other => return Err(Error::General(format!("unexpected state {other:?}"))),
    }
    Ok((status.discard, true))
}

fn encode<Data>(mut record: EncodeTlsData<'_, Data>, unsent: &mut Vec<u8>) -> Result<(), EncodeError> {
    let Err(EncodeError::InsufficientSize(needed)) = record.encode(&mut []) else { return Ok(()) };
    let start = unsent.len();
    unsent.resize(start + needed.required_size, 0);
    record.encode(&mut unsent[start..]).map(drop)
}
