//! The record layer of TLS 1.3 after the handshake (RFC 8446 §5).
//!
//! rustls derives all keys and aws-lc does the encryption. Only framing and counting are here, so that a record can be
//! encrypted from its source and decrypted into its destination.

use super::buffer::DATA_LEN_MAX;
use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{self, Iv};
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, Error, ExtractedSecrets, InvalidMessage, SupportedCipherSuite,
};

const HEADER_LEN: usize = 5;
const TAG_LEN: usize = 16;
/// Most bytes that [`Records::seal`] adds to its data: header, content type and tag, and a key update before them.
pub(super) const OVERHEAD_MAX: usize = 2 * (HEADER_LEN + 1 + TAG_LEN) + KEY_UPDATE.len();

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;

/// The handshake message that changes the sender's key, and the one that also asks the receiver to change its own.
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];
const KEY_UPDATE_REQUEST: [u8; 5] = [24, 0, 0, 1, 1];

/// Source of further keys.
pub(super) enum Schedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// The key of one direction. Every nonce comes from [`Direction::next_nonce`], so none is used twice.
struct Direction {
    key: LessSafeKey,
    iv: Iv,
    /// Number of records under this key so far.
    seq: u64,
}

impl Direction {
    fn new((seq, secrets): (u64, ConnectionTrafficSecrets)) -> Result<Direction, Error> {
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv),
            _ => return Err(Error::General("unsupported cipher".into())),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| Error::EncryptError)?;
        Ok(Direction { key: LessSafeKey::new(key), iv, seq })
    }

    fn next_nonce(&mut self) -> Result<Nonce, Error> {
        let nonce = cipher::Nonce::new(&self.iv, self.seq);
        let Some(next) = self.seq.checked_add(1) else { return Err(Error::EncryptError) };
        self.seq = next;
        Ok(Nonce::assume_unique_for_key(nonce.0))
    }

    fn seal(&mut self, kind: u8, data: &[u8], out: &mut [u8]) -> Result<usize, Error> {
        assert!(data.len() <= DATA_LEN_MAX);
        let len = data.len() + 1 + TAG_LEN;
        let header = [APPLICATION_DATA, 3, 3, (len >> 8) as u8, len as u8];
        out[..HEADER_LEN].copy_from_slice(&header);
        let (body, tail) = out[HEADER_LEN..][..len].split_at_mut(data.len());
        let nonce = self.next_nonce()?;
        let sealed = self.key.seal_out_of_place_scatter(nonce, Aad::from(header), data, body, &[kind], tail);
        sealed.map(|()| HEADER_LEN + len).map_err(|_| Error::EncryptError)
    }
}

/// Both directions of a connection. After an error it may only seal the alert.
pub(super) struct Records {
    schedule: Schedule,
    sending: Direction,
    receiving: Direction,
    /// Number of records that the cipher may protect with one key.
    records_max: u64,
    is_update_requested: bool,
    /// Beginning of a key update that continues in the next record. No other handshake message may come: servers
    /// send no tickets.
    fragment: Vec<u8>,
    /// Whether the peer has sent a close_notify.
    pub is_closed: bool,
}

/// Length of the first record with its header, if all of it is there.
pub(super) fn whole_record_len(received: &[u8]) -> Option<usize> {
    let &[_, _, _, high, low] = received.first_chunk()?;
    Some(HEADER_LEN + usize::from(u16::from_be_bytes([high, low]))).filter(|len| *len <= received.len())
}

/// The first record, if all of it is there, and the space that [`Records::open`] needs for it.
pub(super) fn first_record(received: &[u8]) -> Result<Option<(&[u8], usize)>, Error> {
    let Some(&[kind, _, _, high, low]) = received.first_chunk() else { return Ok(None) };
    match usize::from(u16::from_be_bytes([high, low])).checked_sub(TAG_LEN) {
        _ if kind != APPLICATION_DATA => Err(InvalidMessage::InvalidContentType.into()),
        None | Some(0) => Err(Error::DecryptError),
        Some(len) if len > DATA_LEN_MAX + 1 => Err(Error::PeerSentOversizedRecord),
        Some(len) => Ok(received.get(..HEADER_LEN + len + TAG_LEN).map(|record| (record, len))),
    }
}

/// The alert that tells the peer of an error in what it has sent.
pub(super) fn alert_for(error: &Error) -> Option<AlertDescription> {
    Some(match error {
        Error::DecryptError => AlertDescription::BadRecordMac,
        Error::PeerSentOversizedRecord => AlertDescription::RecordOverflow,
        Error::InvalidMessage(InvalidMessage::UnexpectedMessage(_)) => AlertDescription::UnexpectedMessage,
        Error::InvalidMessage(_) => AlertDescription::DecodeError,
        _ => return None,
    })
}

impl Records {
    pub fn new(
        suite: SupportedCipherSuite,
        secrets: ExtractedSecrets,
        schedule: Schedule,
    ) -> Result<Records, Error> {
        let suite = suite.tls13().ok_or_else(|| Error::General("not TLS 1.3".into()))?;
        Ok(Records {
            schedule,
            sending: Direction::new(secrets.tx)?,
            receiving: Direction::new(secrets.rx)?,
            records_max: suite.common.confidentiality_limit,
            is_update_requested: false,
            fragment: Vec::new(),
            is_closed: false,
        })
    }

    /// Encrypts at most [`DATA_LEN_MAX`] bytes. Returns the number of bytes written to `out`.
    pub fn seal(&mut self, data: &[u8], out: &mut [u8]) -> Result<usize, Error> {
        let mut len = 0;
        // The last record of a key is for its update, or for an alert.
        if std::mem::take(&mut self.is_update_requested) || self.sending.seq >= self.records_max - 1 {
            len = self.sending.seal(HANDSHAKE, &KEY_UPDATE, out)?;
            self.sending = Direction::new(match &mut self.schedule {
                Schedule::Client(client) => client.update_tx_secret()?,
                Schedule::Server(server) => server.update_tx_secret()?,
            })?;
        }
        Ok(len + self.sending.seal(APPLICATION_DATA, data, &mut out[len..])?)
    }

    /// Encrypts the last record of this side.
    pub fn seal_alert(&mut self, alert: AlertDescription, out: &mut [u8]) -> Result<usize, Error> {
        let level = if alert == AlertDescription::CloseNotify { 1 } else { 2 };
        self.sending.seal(ALERT, &[level, alert.into()], out)
    }

    /// Decrypts a record of [`first_record`]. Returns the length of its data at the front of `out`.
    pub fn open(&mut self, record: &[u8], out: &mut [u8]) -> Result<usize, Error> {
        let (header, rest) = record.split_at(HEADER_LEN);
        let (body, tag) = rest.split_at(out.len());
        let nonce = self.receiving.next_nonce()?;
        let opened = self.receiving.key.open_separate_gather(nonce, Aad::from(header), body, tag, out);
        opened.map_err(|_| Error::DecryptError)?;
        // The content type is the last byte that is not padding.
        let len = out.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        match (out[len], &out[..len]) {
            (APPLICATION_DATA, _) if self.fragment.is_empty() => return Ok(len),
            (HANDSHAKE, part) if !part.is_empty() => self.receive_key_update(part)?,
            (ALERT, &[_, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => self.is_closed = true,
                alert => return Err(Error::AlertReceived(alert)),
            },
            _ => return Err(InvalidMessage::UnexpectedMessage("a record of this content type").into()),
        }
        Ok(0)
    }

    fn receive_key_update(&mut self, part: &[u8]) -> Result<(), Error> {
        self.fragment.extend_from_slice(part);
        if !KEY_UPDATE.starts_with(&self.fragment) && self.fragment != KEY_UPDATE_REQUEST {
            return Err(InvalidMessage::UnexpectedMessage("a handshake message that is no key update").into());
        }
        if self.fragment.len() == KEY_UPDATE.len() {
            self.is_update_requested |= std::mem::take(&mut self.fragment) == KEY_UPDATE_REQUEST;
            self.receiving = Direction::new(match &mut self.schedule {
                Schedule::Client(client) => client.update_rx_secret()?,
                Schedule::Server(server) => server.update_rx_secret()?,
            })?;
        }
        Ok(())
    }

    /// Encrypts a record that a correct sender may never make.
    #[cfg(test)]
    pub fn seal_raw(&mut self, kind: u8, data: &[u8]) -> Vec<u8> {
        let mut out = vec![0; HEADER_LEN + data.len() + 1 + TAG_LEN];
        self.sending.seal(kind, data, &mut out).unwrap();
        out
    }
}
