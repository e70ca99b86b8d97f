use super::*;
use bytes::Bytes;
use futures_util::stream::unfold;
use http_body_util::{Empty, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::client::conn::{http1, http2};
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A server that refuses every request without a look at its body.
async fn refusing() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let refuse = |_: Request<RequestBody>| async {
        let text = Full::new(Bytes::from_static(b"no"));
        Ok(Response::builder().status(StatusCode::FORBIDDEN).body(text).unwrap())
    };
    tokio::spawn(serve(listener, Security::None, service_fn(refuse)));
    address
}

const PIECES: usize = 8;

/// A POST whose body comes in pieces, and the number of those that were sent.
fn slow_post(
    address: SocketAddr,
) -> (Request<impl Body<Data = Bytes, Error = Infallible>>, Arc<AtomicUsize>) {
    let sent = Arc::new(AtomicUsize::new(0));
    let pieces = unfold(sent.clone(), |sent| async move {
        sleep(Duration::from_millis(2)).await;
        let is_last = sent.fetch_add(1, Ordering::Relaxed) == PIECES;
        (!is_last).then(|| (Ok(Frame::data(Bytes::from_static(&[7; 1_000]))), sent))
    });
    let request = Request::post(format!("http://{address}/")).header("host", address.to_string());
    (request.body(Box::pin(StreamBody::new(pieces))).unwrap(), sent)
}

#[tokio::test]
async fn a_refused_client_may_end_its_request_with_http_2() {
    let address = refusing().await;
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    for _ in 0..100 {
        let (request, sent) = slow_post(address);
        let answer = sender.clone().send_request(request).await.unwrap();
        assert_eq!(answer.status(), StatusCode::FORBIDDEN);
        assert_eq!(sent.load(Ordering::Relaxed), PIECES + 1, "the stream was reset");
    }
}

#[tokio::test]
async fn a_refused_client_may_end_its_request_with_http_1() {
    let address = refusing().await;
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    for _ in 0..10 {
        // The connection stays open for the next one.
        sender.ready().await.unwrap();
        let (request, sent) = slow_post(address);
        assert_eq!(sender.send_request(request).await.unwrap().status(), StatusCode::FORBIDDEN);
        assert_eq!(sent.load(Ordering::Relaxed), PIECES + 1);
    }
}

#[tokio::test]
async fn nobody_waits_long_for_a_body() {
    let address = refusing().await;
    for (head, has_to_wait) in [
        // It is never sent.
        ("Content-Length: 10", true),
        // The client waits for the answer before it sends anything.
        ("Content-Length: 10\r\nExpect: 100-continue", false),
        ("Content-Length: 1000000000", false),
    ] {
        let begun = Instant::now();
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("POST / HTTP/1.1\r\nHost: x\r\n{head}\r\n\r\n").as_bytes()).await.unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"HTTP/1.1 403", "{head}");
        assert_eq!(begun.elapsed() >= body::UNUSED_TIMEOUT, has_to_wait, "{head}");
    }
}

#[tokio::test]
async fn a_service_does_not_wait_for_a_body_for_ever() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let read = |request: Request<RequestBody>| async {
        assert!(http_body_util::BodyExt::collect(request.into_body()).await.is_err());
        Ok(Response::builder().status(StatusCode::BAD_REQUEST).body(Empty::<Bytes>::new()).unwrap())
    };
    tokio::spawn(serve(listener, Security::None, service_fn(read)));
    stream.write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\npart").await.unwrap();
    let mut answer = [0; 12];
    timeout(Duration::from_secs(30), stream.read_exact(&mut answer)).await.unwrap().unwrap();
    assert_eq!(&answer, b"HTTP/1.1 400");
}

#[tokio::test]
async fn a_client_with_many_connections_does_not_lock_others_out() {
    let address = refusing().await;
    let mut open = Vec::new();
    for _ in 0..2 * CONNECTIONS_MAX {
        open.push(TcpStream::connect(address).await.unwrap());
    }
    let from = tokio::net::TcpSocket::new_v4().unwrap();
    from.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let stream = timeout(Duration::from_secs(20), from.connect(address)).await.unwrap().unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("/").header("host", "x").body(Empty::<Bytes>::new()).unwrap();
    let answer = timeout(Duration::from_secs(20), sender.send_request(request)).await.unwrap().unwrap();
    assert_eq!(answer.status(), StatusCode::FORBIDDEN);
    let mut byte = [0];
    let last = timeout(Duration::from_secs(20), open.last_mut().unwrap().read(&mut byte)).await.unwrap();
    assert!(matches!(last, Ok(0) | Err(_)), "{last:?}");
}
