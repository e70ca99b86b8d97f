//! An HTTP server for a few clients: one page of metrics, or one that people open.

mod body;
mod places;
#[cfg(test)]
mod tests;

pub use body::RequestBody;

use body::Unread;
use hyper::body::Body;
use hyper::service::{Service, service_fn};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use places::Places;
use rustls::ServerConfig;
use std::convert::Infallible;
use std::error::Error;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Simultaneous connections.
const CONNECTIONS_MAX: usize = 64;
/// Those of one client, others are closed. A browser opens six, or one with HTTP/2. Node.js opens two for each request
/// that it sends at the same time.
const CLIENT_CONNECTIONS_MAX: usize = 32;
/// Simultaneous requests on a connection of HTTP/2.
const STREAMS_MAX: u32 = 32;
/// Bytes that a connection of HTTP/2 may send before they are read.
const UNREAD_LEN_MAX: u32 = 256 << 10;
/// Time for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time a client has to send its request headers, and the longest idle time between two requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after the operating system failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);
/// Largest size of a request's headers, in bytes.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// How connections are protected.
pub enum Security {
    /// Not at all: for this machine and trusted networks.
    None,
    Tls(Arc<ServerConfig>),
}

/// Answers requests. Each has the client's `SocketAddr` in its extensions. Dropping the future closes all
/// connections that have not become WebSockets.
pub async fn serve<S, B>(listener: TcpListener, security: Security, service: S)
where
    S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let tls = match security {
        Security::None => None,
        Security::Tls(config) => Some(TlsAcceptor::from(config)),
    };
    let (places, clients_places) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Places::default());
    let mut clients = JoinSet::new();
    loop {
        let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (stream, client) = tokio::select! {
            Some(_) = clients.join_next() => continue,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection; retrying");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
        };
        let Some(client_place) = clients_places.take(client.ip(), CLIENT_CONNECTIONS_MAX) else {
            tracing::debug!(%client, "closing a connection: its client has {CLIENT_CONNECTIONS_MAX} others");
            continue;
        };
        let (service, tls) = (service.clone(), tls.clone());
        clients.spawn(async move {
            let service = service_fn(move |mut request: Request<RequestBody>| {
                request.extensions_mut().insert(client);
                service.call(request)
            });
            match tls {
                None => answer(stream, service).await,
                Some(tls) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
                    Ok(Ok(stream)) => answer(stream, service).await,
                    // Browsers end the first attempt if their user has to accept the certificate.
                    Ok(Err(error)) => tracing::debug!(%client, %error, "TLS handshake failed"),
                    Err(_) => tracing::debug!(%client, "TLS handshake took too long"),
                },
            }
            drop((place, client_place));
        });
    }
}

async fn answer<S, B>(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, service: S)
where
    S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
    S::Future: Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(UNREAD_LEN_MAX)
        .initial_connection_window_size(UNREAD_LEN_MAX)
        .keep_alive_interval(HEADER_TIMEOUT);
    let has_asked = Arc::new(AtomicBool::new(false));
    let asks = has_asked.clone();
    let service = service_fn(move |request| {
        asks.store(true, Ordering::Relaxed);
        let unread = Unread::default();
        let answer = service.call(unread.follow(request));
        async move {
            let answer = answer.await;
            unread.discard().await;
            answer
        }
    });
    // The timeout for headers begins with their first byte.
    let silence = async {
        sleep(HEADER_TIMEOUT).await;
        if has_asked.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
    };
    tokio::select! {
        served = builder.serve_connection_with_upgrades(TokioIo::new(stream), service) => {
            if let Err(error) = served {
                tracing::debug!(%error, "HTTP connection closed");
            }
        }
        () = silence => tracing::debug!("an HTTP connection without a request is closed"),
    }
}
