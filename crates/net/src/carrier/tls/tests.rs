//! A stream against rustls' buffered connection, over a socket that the test controls.

use super::buffer::DATA_LEN_MAX;
use super::session::Session;
use super::{READ_LEN, TlsStream};
use crate::pki::{ClusterCa, Expect, Identity, Validity, tls};
use bytes::{Bytes, BytesMut};
use cairn_types::Fsid;
use parking_lot::Mutex;
use rustls::client::UnbufferedClientConnection;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::UnbufferedServerConnection;
use rustls::{
    AlertDescription, CipherSuiteCommon, ClientConfig, ClientConnection, Connection, ServerConfig,
    ServerConnection, SupportedCipherSuite, Tls13CipherSuite,
};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Length of a record without its data: header, type and tag, in bytes.
const OVERHEAD: usize = 5 + 1 + 16;

/// The test's end of a socket. Each element of `received` is returned by one read.
#[derive(Default)]
struct Wire {
    received: VecDeque<Vec<u8>>,
    ended: bool,
    sent: Vec<u8>,
    /// Number of bytes that the socket accepts.
    space: usize,
    writes: usize,
}

#[derive(Clone)]
struct Socket(Arc<Mutex<Wire>>);

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut wire = self.0.lock();
        let Some(mut bytes) = wire.received.pop_front() else {
            return if wire.ended { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        let rest = bytes.split_off(bytes.len().min(buf.remaining()));
        buf.put_slice(&bytes);
        if !rest.is_empty() {
            wire.received.push_front(rest);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut wire = self.0.lock();
        let len = bytes.len().min(wire.space);
        if len == 0 {
            return Poll::Pending;
        }
        wire.space -= len;
        wire.writes += 1;
        wire.sent.extend_from_slice(&bytes[..len]);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A connected stream and its peer.
struct Pair {
    stream: TlsStream<Socket>,
    wire: Arc<Mutex<Wire>>,
    peer: Connection,
    inbox: BytesMut,
}

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

fn identity(ca: &ClusterCa, name: &str) -> Identity {
    Identity::try_from(&ca.issue(&name.parse().unwrap(), Validity::from_now(SystemTime::now())).unwrap())
        .unwrap()
}

fn configs(provider: Option<CryptoProvider>) -> (Arc<ClientConfig>, Arc<ServerConfig>) {
    let ca = ClusterCa::create(Fsid([7; 16]), SystemTime::now()).unwrap();
    let client = identity(&ca, "client.a");
    let (client, _) = match provider {
        Some(provider) => tls::client_with(Arc::new(provider), &client, Expect::Member),
        None => tls::client(&client, Expect::Member),
    };
    let (server, _) = tls::server(&identity(&ca, "osd.0"));
    (Arc::new(client), Arc::new(server))
}

/// Passes on to the peer what the stream has sent.
fn pass(wire: &Mutex<Wire>, peer: &mut Connection) -> Result<(), rustls::Error> {
    let sent = std::mem::take(&mut wire.lock().sent);
    let mut bytes = &sent[..];
    while !bytes.is_empty() {
        peer.read_tls(&mut bytes).unwrap();
        peer.process_new_packets()?;
    }
    Ok(())
}

impl Pair {
    fn new(session: Session, mut peer: Connection) -> Pair {
        let wire = Arc::new(Mutex::new(Wire { space: usize::MAX, ..Wire::default() }));
        let mut handshake = pin!(TlsStream::handshake(Socket(wire.clone()), session));
        let stream = loop {
            let polled = handshake.as_mut().poll(&mut cx());
            pass(&wire, &mut peer).unwrap();
            let mut answer = Vec::new();
            while peer.wants_write() {
                peer.write_tls(&mut answer).unwrap();
            }
            // One byte for each read.
            wire.lock().received.extend(answer.into_iter().map(|byte| vec![byte]));
            if let Poll::Ready(stream) = polled {
                break stream.map_err(|(error, _)| error).unwrap();
            }
        };
        assert!(!peer.is_handshaking());
        Pair { stream, wire, peer, inbox: BytesMut::new() }
    }

    fn client_with(provider: Option<CryptoProvider>) -> Pair {
        let (client, server) = configs(provider);
        let client = UnbufferedClientConnection::new(client, "cairn".try_into().unwrap()).unwrap();
        Pair::new(Session::Client(client), ServerConnection::new(server).unwrap().into())
    }

    fn client() -> Pair {
        Pair::client_with(None)
    }

    fn server() -> Pair {
        let (client, server) = configs(None);
        let client = ClientConnection::new(client, "cairn".try_into().unwrap()).unwrap();
        Pair::new(Session::Server(UnbufferedServerConnection::new(server).unwrap()), client.into())
    }

    /// Returns the records with which the peer sends `data`.
    fn encrypt(&mut self, data: &[u8]) -> Vec<u8> {
        let mut records = Vec::new();
        let mut rest = data;
        while !rest.is_empty() || self.peer.wants_write() {
            let len = self.peer.writer().write(rest).unwrap();
            rest = &rest[len..];
            self.peer.write_tls(&mut records).unwrap();
        }
        records
    }

    fn arrives(&self, bytes: impl Into<Vec<u8>>) {
        self.wire.lock().received.push_back(bytes.into());
    }

    fn read(&mut self) -> Poll<io::Result<usize>> {
        self.stream.poll_read(&mut cx(), &mut self.inbox)
    }

    /// Sends `data` and returns what the peer receives.
    fn send(&mut self, data: &[&[u8]]) -> Vec<u8> {
        let mut chunks: VecDeque<Bytes> = data.iter().map(|chunk| Bytes::copy_from_slice(chunk)).collect();
        let mut received = Vec::new();
        while !chunks.is_empty() {
            assert!(matches!(self.stream.poll_write(&mut cx(), &mut chunks), Poll::Ready(Ok(()))));
            received.extend(self.received_by_peer());
        }
        received
    }

    fn received_by_peer(&mut self) -> Vec<u8> {
        let sent = std::mem::take(&mut self.wire.lock().sent);
        let (mut bytes, mut data) = (&sent[..], Vec::new());
        while !bytes.is_empty() {
            self.peer.read_tls(&mut bytes).unwrap();
            self.peer.process_new_packets().unwrap();
            let _ = self.peer.reader().read_to_end(&mut data); // fails when no more has come
        }
        data
    }
}

fn sample(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i * 31 % 251) as u8).collect()
}

#[track_caller]
fn error_of(polled: Poll<io::Result<usize>>) -> io::Error {
    match polled {
        Poll::Ready(Err(error)) => error,
        other => panic!("an error was due, got {other:?}"),
    }
}

fn tls_error_of(polled: Poll<io::Result<usize>>) -> rustls::Error {
    let error = error_of(polled);
    error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()).expect("an error of TLS").clone()
}

#[test]
fn data_passes_both_ways_on_both_sides() {
    for mut pair in [Pair::client(), Pair::server()] {
        let records = pair.encrypt(b"from the peer");
        pair.arrives(records);
        assert!(matches!(pair.read(), Poll::Ready(Ok(13))));
        assert_eq!(pair.inbox, b"from the peer"[..]);
        assert!(pair.read().is_pending());
        assert_eq!(pair.send(&[b"to ", b"", b"the peer"]), b"to the peer");
    }
}

#[test]
fn a_record_may_be_cut_at_every_byte() {
    let mut pair = Pair::server();
    let data = sample(40);
    for cut in 1..data.len() + OVERHEAD {
        let record = pair.encrypt(&data);
        assert_eq!(record.len(), data.len() + OVERHEAD);
        pair.arrives(&record[..cut]);
        assert!(pair.read().is_pending(), "cut at {cut}");
        assert_eq!(pair.send(&[b"between"]), b"between");
        pair.arrives(&record[cut..]);
        assert!(matches!(pair.read(), Poll::Ready(Ok(40))), "cut at {cut}");
        assert_eq!(pair.inbox.split(), data);
    }
}

#[test]
fn several_records_are_read_with_one_call() {
    let mut pair = Pair::client();
    let mut records = Vec::new();
    for len in [1, 100, 4200, 16 << 10, 7] {
        records.extend(pair.encrypt(&sample(len)));
    }
    let last = records.split_off(records.len() - 3);
    pair.arrives(records);
    assert!(matches!(pair.read(), Poll::Ready(Ok(20_685))));
    assert_eq!(pair.inbox[101..][..4200], sample(4200));
    pair.inbox.clear();
    assert!(pair.read().is_pending());
    pair.arrives(last);
    assert!(matches!(pair.read(), Poll::Ready(Ok(7))));
    assert_eq!(pair.inbox, sample(7));
}

#[test]
fn the_longest_records_pass_and_longer_ones_are_refused() {
    let mut pair = Pair::server();
    let data = sample(1 << 20);
    let records = pair.encrypt(&data);
    assert_eq!(records[3..5], (16_384_u16 + 17).to_be_bytes());
    pair.arrives(records);
    while pair.inbox.len() < data.len() {
        assert!(matches!(pair.read(), Poll::Ready(Ok(1..))));
    }
    assert_eq!(pair.inbox, data);
    assert_eq!(pair.send(&[&data[..100], &data[100..]]), data);

    pair.arrives([23, 3, 3, 0xff, 0xff]);
    tls_error_of(pair.read());
}

#[test]
fn an_inbox_with_a_part_of_a_large_frame_is_not_moved() {
    let mut pair = Pair::client();
    let data = sample(3 * READ_LEN);
    let records = pair.encrypt(&data);
    pair.arrives(records);
    pair.inbox.reserve(2 * READ_LEN);
    let (place, capacity) = (pair.inbox.as_ptr(), pair.inbox.capacity());
    while pair.inbox.len() < capacity {
        assert!(matches!(pair.read(), Poll::Ready(Ok(1..))));
    }
    assert_eq!((pair.inbox.as_ptr(), pair.inbox.capacity()), (place, capacity));
    let mut received = pair.inbox.split().to_vec();
    while received.len() < data.len() {
        assert!(matches!(pair.read(), Poll::Ready(Ok(1..))));
        received.extend(pair.inbox.split());
    }
    assert_eq!(received, data);
}

#[test]
fn a_close_notify_differs_from_the_end_of_the_socket() {
    let mut pair = Pair::client();
    let mut records = pair.encrypt(b"last");
    pair.peer.send_close_notify();
    records.extend(pair.encrypt(b""));
    pair.arrives(records);
    pair.wire.lock().ended = true;
    assert!(matches!(pair.read(), Poll::Ready(Ok(4))));
    assert!(matches!(pair.read(), Poll::Ready(Ok(0))));
    assert_eq!(pair.send(&[b"still open"]), b"still open");

    let mut pair = Pair::client();
    let records = pair.encrypt(b"last");
    pair.arrives(records);
    pair.wire.lock().ended = true;
    assert!(matches!(pair.read(), Poll::Ready(Ok(4))));
    assert_eq!(error_of(pair.read()).kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn a_shutdown_sends_a_close_notify_after_the_data() {
    let mut pair = Pair::server();
    pair.wire.lock().space = 10;
    let mut chunks = VecDeque::from([Bytes::from_static(b"last")]);
    assert!(matches!(pair.stream.poll_write(&mut cx(), &mut chunks), Poll::Ready(Ok(()))));
    assert!(pair.stream.poll_shutdown(&mut cx()).is_pending());
    pair.wire.lock().space = usize::MAX;
    assert!(matches!(pair.stream.poll_shutdown(&mut cx()), Poll::Ready(Ok(()))));
    assert_eq!(pair.received_by_peer(), b"last");
    assert!(pair.peer.process_new_packets().unwrap().peer_has_closed());
}

#[test]
fn data_passes_after_the_peer_has_changed_its_keys() {
    let mut pair = Pair::server();
    for round in 0..100 {
        pair.peer.refresh_traffic_keys().unwrap();
        let records = pair.encrypt(b"new keys");
        pair.arrives(records);
        assert!(matches!(pair.read(), Poll::Ready(Ok(8))), "round {round}");
        // This side changes its keys too, before it sends more.
        assert_eq!(pair.send(&[b"also new keys"]), b"also new keys");
    }
}

#[test]
fn keys_are_changed_before_their_usage_limit() {
    let usual = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("a suite of TLS 1.3");
    let common = CipherSuiteCommon { confidentiality_limit: 5, ..usual.common };
    let short_lived = Tls13CipherSuite { common, quic: None, ..*usual };
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites = vec![SupportedCipherSuite::Tls13(Box::leak(Box::new(short_lived)))];
    let mut pair = Pair::client_with(Some(provider));
    let data = sample(10 * DATA_LEN_MAX);
    let mut chunks = VecDeque::from([Bytes::from(data.clone())]);
    assert!(matches!(pair.stream.poll_write(&mut cx(), &mut chunks), Poll::Ready(Ok(()))));
    let sent_len = pair.wire.lock().sent.len();
    assert!(sent_len > data.len() + 10 * OVERHEAD, "{sent_len} bytes are no more than the data's records");
    assert_eq!(pair.received_by_peer(), data);
    assert_eq!(pair.send(&[&data]), data);
}

#[test]
fn garbage_is_an_error_after_the_data_before_it() {
    let mut pair = Pair::client();
    let mut records = pair.encrypt(b"good");
    records.extend(b"GET / HTTP/1.1\r\n\r\n");
    pair.arrives(records);
    assert!(matches!(pair.read(), Poll::Ready(Ok(4))));
    assert!(matches!(tls_error_of(pair.read()), rustls::Error::InvalidMessage(_)));
    assert!(matches!(tls_error_of(pair.read()), rustls::Error::InvalidMessage(_)), "it stays so");
    let told = pass(&pair.wire, &mut pair.peer);
    assert_eq!(told, Err(rustls::Error::AlertReceived(AlertDescription::DecodeError)));
    let mut chunks = VecDeque::from([Bytes::from_static(b"more")]);
    assert!(matches!(pair.stream.poll_write(&mut cx(), &mut chunks), Poll::Ready(Err(_))));
}

#[test]
fn a_changed_bit_is_an_error() {
    let mut pair = Pair::server();
    let mut record = pair.encrypt(&sample(100));
    record[50] ^= 1;
    pair.arrives(record);
    assert_eq!(tls_error_of(pair.read()), rustls::Error::DecryptError);
    let told = pass(&pair.wire, &mut pair.peer);
    assert_eq!(told, Err(rustls::Error::AlertReceived(AlertDescription::BadRecordMac)));
}

#[test]
fn garbage_instead_of_a_handshake_returns_the_socket() {
    let (_, server) = configs(None);
    let wire = Arc::new(Mutex::new(Wire { space: usize::MAX, ..Wire::default() }));
    wire.lock().received.push_back(b"GET / HTTP/1.1\r\n\r\n".to_vec());
    let session = Session::Server(UnbufferedServerConnection::new(server).unwrap());
    let mut handshake = pin!(TlsStream::handshake(Socket(wire.clone()), session));
    let Poll::Ready(Err((error, socket))) = handshake.as_mut().poll(&mut cx()) else { panic!("an error") };
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(!socket.0.lock().sent.is_empty(), "the alert");
}

#[test]
fn waiting_chunks_leave_with_one_write() {
    let mut pair = Pair::client();
    let frames: Vec<Vec<u8>> = (0..64).map(|i| sample(if i % 2 == 0 { 100 } else { 2500 })).collect();
    let frames: Vec<&[u8]> = frames.iter().map(Vec::as_slice).collect();
    let before = pair.wire.lock().writes;
    assert_eq!(pair.send(&frames), frames.concat());
    assert_eq!(pair.wire.lock().writes, before + 1);
}

#[test]
fn a_full_socket_delays_the_sender_and_loses_no_data() {
    let mut pair = Pair::server();
    let data = sample(2 << 20);
    let mut chunks = VecDeque::from([Bytes::from(data.clone())]);
    pair.wire.lock().space = 100;
    assert!(matches!(pair.stream.poll_write(&mut cx(), &mut chunks), Poll::Ready(Ok(()))));
    let left = chunks[0].len();
    assert!(left > data.len() - (256 << 10), "{left} bytes are left");
    assert!(pair.stream.poll_write(&mut cx(), &mut chunks).is_pending());
    assert_eq!(chunks[0].len(), left);

    let mut received = Vec::new();
    while !chunks.is_empty() || pair.stream.poll_flush(&mut cx()).is_pending() {
        pair.wire.lock().space = 99_999;
        let _ = pair.stream.poll_write(&mut cx(), &mut chunks);
        received.extend(pair.received_by_peer());
    }
    received.extend(pair.received_by_peer());
    assert!(received == data);
}

#[test]
fn each_cipher_agrees_with_rustls_across_key_updates() {
    for suite in aws_lc_rs::ALL_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_some()) {
        let provider = CryptoProvider { cipher_suites: vec![*suite], ..aws_lc_rs::default_provider() };
        let mut pair = Pair::client_with(Some(provider));
        for len in (1..130).chain([4_096, DATA_LEN_MAX - 1, DATA_LEN_MAX, DATA_LEN_MAX + 1]) {
            // Zeros at the end of the data are no padding.
            let data = if len % 3 == 0 { vec![0; len] } else { sample(len) };
            if len % 10 == 0 {
                pair.peer.refresh_traffic_keys().unwrap();
            }
            let records = pair.encrypt(&data);
            pair.arrives(records);
            assert!(matches!(pair.read(), Poll::Ready(Ok(_))));
            assert_eq!(pair.inbox.split(), data, "{suite:?}");
            assert_eq!(pair.send(&[&data]), data, "{suite:?}");
        }
    }
}

#[test]
fn a_replayed_or_dropped_record_is_an_error() {
    for second in [0, 2] {
        let mut pair = Pair::server();
        let records = [(); 3].map(|()| pair.encrypt(b"same"));
        pair.arrives([&records[0][..], &records[second]].concat());
        assert!(matches!(pair.read(), Poll::Ready(Ok(4))));
        assert_eq!(tls_error_of(pair.read()), rustls::Error::DecryptError);
    }
}

#[test]
fn no_bit_of_a_record_can_change_unnoticed() {
    for bit in 0..8 * (1 + OVERHEAD) {
        let mut pair = Pair::server();
        let mut record = pair.encrypt(b"x");
        record[bit / 8] ^= 1 << (bit % 8);
        pair.arrives(record);
        pair.wire.lock().ended = true;
        error_of(pair.read());
        assert!(pair.inbox.is_empty(), "bit {bit}");
    }
}

/// What a server reads from a client that seals these records, each with its content type.
async fn read_raw(records: &[(u8, &[u8])]) -> io::Result<BytesMut> {
    use tokio::io::AsyncWriteExt;
    let ((client, server), (one, other)) = (configs(None), tokio::io::duplex(1 << 20));
    let client =
        Session::Client(UnbufferedClientConnection::new(client, "cairn".try_into().unwrap()).unwrap());
    let server = Session::Server(UnbufferedServerConnection::new(server).unwrap());
    let (mut client, mut server) =
        tokio::try_join!(TlsStream::handshake(one, client), TlsStream::handshake(other, server)).unwrap();
    for (kind, data) in records {
        client.socket.write_all(&client.records.seal_raw(*kind, data)).await.unwrap();
    }
    client.socket.shutdown().await.unwrap();
    let mut inbox = BytesMut::new();
    std::future::poll_fn(|cx| server.poll_read(cx, &mut inbox)).await.map(|_| inbox)
}

#[tokio::test]
async fn padding_is_removed_and_unexpected_content_is_refused() {
    assert_eq!(read_raw(&[(23, b""), (0, b"data\x17\0\0")]).await.unwrap(), b"data"[..]);
    assert_eq!(read_raw(&[(21, &[1, 0]), (23, b"after the end")]).await.unwrap(), b""[..]);
    let wrong: [(u8, &[u8]); 8] = [
        (0, &[0, 0]),
        (20, &[1]),
        (21, &[2]),
        (22, &[]),
        (22, &[24, 0]),
        (22, &[24, 0, 0, 1, 2]),
        (22, &[24, 0, 0, 1, 0, 24]),
        (22, &[1, 0, 0, 0]),
    ];
    for record in wrong {
        let error = tls_error_of(Poll::Ready(read_raw(&[record, (23, b"data")]).await.map(|_| 0)));
        assert!(matches!(error, rustls::Error::InvalidMessage(_)), "{record:?}: {error}");
    }
    let old_key = read_raw(&[(22, &[24, 0]), (22, &[0, 1, 0]), (23, b"data")]).await;
    assert_eq!(tls_error_of(Poll::Ready(old_key.map(|_| 0))), rustls::Error::DecryptError);
}
