//! A client connection. A single task reads, runs the device's futures and writes.
//!
//! Requests are never passed to another task; the device's futures are polled by the task that owns the
//! socket. If a client is faster than the device, or does not read its replies, the server stops reading from
//! it at [`IN_FLIGHT_REQUESTS_MAX`] or [`IN_FLIGHT_BYTES_MAX`].

use super::listen::Admission;
use super::negotiate::{self, Chosen, ExportInfo, Negotiation, Progress, TlsMode};
use super::proto::*;
use super::server::Export;
use super::transmit::{self, Answer, Command, Failure, Request, Session, put_answer};
use crate::block::{BlockDevice, IoError};
use crate::outbox::{Outbox, SLICES_MAX};
use bytes::{Buf, Bytes, BytesMut};
use cairn_net::pki::{self, TlsAcceptError};
use cairn_net::polling::{self, Medium};
use cairn_net::{Expect, Identity, PeerId};
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::future::pending;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

/// Maximum time from the connection to attaching an export, including the TLS handshake.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of a read buffer in bytes. Small writes in the same buffer share its memory.
const READ_LEN: usize = 128 << 10;
/// Maximum time for sending the last bytes of a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Error that ended a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Negotiation(#[from] negotiate::Violation),
    #[error(transparent)]
    Transmission(#[from] transmit::Violation),
    #[error(transparent)]
    Tls(#[from] TlsAcceptError),
    #[error("{0} has no right to use this disk, or lost it")]
    Rejected(PeerId),
    #[error("the client did not attach within {} s", NEGOTIATION_TIMEOUT.as_secs())]
    NegotiationTimeout,
    #[error("the client disconnected: {0}")]
    Lost(#[from] io::Error),
}

/// Certificate of the server, and the clients that it accepts.
#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) identity: Identity,
    pub(crate) expect: Expect,
    pub(crate) admission: Option<Arc<dyn Admission>>,
}

impl Tls {
    /// Completes when a client may not use the exports any more.
    async fn rejected(&self, client: &PeerId) {
        match &self.admission {
            Some(admission) => admission.rejected(client).await,
            None => pending().await,
        }
    }
}

/// Serves a client until it disconnects. After `stop` becomes true, finishes the requests in progress and
/// returns.
pub(crate) async fn serve<D, S>(
    exports: &[Export<D>],
    stream: S,
    tls: Option<Tls>,
    stop: watch::Receiver<bool>,
) -> Result<(), ConnectionError>
where
    D: BlockDevice,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let about: Vec<ExportInfo> = exports.iter().map(Export::about).collect();
    let mode = if tls.is_some() { TlsMode::Required } else { TlsMode::Off };
    let mut stopping = stop.clone();
    let attached = tokio::select! {
        attached = tokio::time::timeout(NEGOTIATION_TIMEOUT, attach(about.clone(), mode, stream, tls.as_ref())) => {
            attached.map_err(|_| ConnectionError::NegotiationTimeout)??
        }
        // No request is in progress yet, so the connection can simply be closed.
        () = stopped(&mut stopping) => return Ok(()),
    };
    match attached {
        None => Ok(()),
        Some(Attached::Plain(stream, chosen, input)) => {
            transmission(&exports[chosen.export], &about[chosen.export], chosen, stream, input, stop).await
        }
        Some(Attached::Encrypted(stream, client, chosen, input)) => {
            let rejected = async {
                match &tls {
                    Some(tls) => tls.rejected(&client).await,
                    None => pending().await,
                }
            };
            let (export, about) = (&exports[chosen.export], &about[chosen.export]);
            tokio::select! {
                () = rejected => Err(ConnectionError::Rejected(client.clone())),
                ended = transmission(export, about, chosen, *stream, input, stop) => ended,
            }
        }
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the server is gone, which also counts as stopped.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// A client that has attached an export, with the bytes it has already sent.
enum Attached<S> {
    Plain(S, Chosen, BytesMut),
    Encrypted(Box<tokio_rustls::server::TlsStream<S>>, PeerId, Chosen, BytesMut),
}

async fn attach<S: AsyncRead + AsyncWrite + Unpin>(
    exports: Vec<ExportInfo>,
    mode: TlsMode,
    mut stream: S,
    tls: Option<&Tls>,
) -> Result<Option<Attached<S>>, ConnectionError> {
    let mut negotiation = Negotiation::new(exports, mode);
    let mut input = BytesMut::new();
    stream.write_all(&Negotiation::greeting()).await?;
    match (haggle(&mut negotiation, &mut stream, &mut input).await?, tls) {
        (Progress::Transmit(chosen), _) => Ok(Some(Attached::Plain(stream, chosen, input))),
        (Progress::StartTls, Some(tls)) => {
            let (mut stream, client) = pki::accept(&tls.identity, tls.expect.clone(), stream).await?;
            tracing::debug!(%client, "client authenticated");
            if tls.rejected(&client).now_or_never().is_some() {
                return Err(ConnectionError::Rejected(client));
            }
            negotiation.tls_established();
            match haggle(&mut negotiation, &mut stream, &mut input).await? {
                Progress::Transmit(chosen) => {
                    Ok(Some(Attached::Encrypted(Box::new(stream), client, chosen, input)))
                }
                _ => {
                    let _ = stream.shutdown().await;
                    Ok(None)
                }
            }
        }
        _ => {
            let _ = stream.shutdown().await;
            Ok(None)
        }
    }
}

/// Reads and answers options until negotiation ends or TLS must start.
async fn haggle<S: AsyncRead + AsyncWrite + Unpin>(
    negotiation: &mut Negotiation,
    stream: &mut S,
    input: &mut BytesMut,
) -> Result<Progress, ConnectionError> {
    let mut out = BytesMut::new();
    loop {
        let progress = negotiation.receive(input, &mut out);
        // Replies to options before a violation are still sent.
        stream.write_all(&out).await?;
        stream.flush().await?;
        out.clear();
        match progress? {
            Progress::More => {}
            progress => return Ok(progress),
        }
        input.reserve(OPTION_HEADER_LEN + STRING_MAX);
        if stream.read_buf(input).await? == 0 {
            return Ok(Progress::Aborted);
        }
    }
}

/// Requests in progress, compared with the limits.
#[derive(Default)]
struct InFlight {
    requests: usize,
    bytes: u64,
    /// Replies in the outbox: the position at which each ends in the stream, and the bytes it releases once
    /// it is sent.
    replied: VecDeque<(u64, u64)>,
}

impl InFlight {
    fn has_room(&self, request: &Request) -> bool {
        self.requests < IN_FLIGHT_REQUESTS_MAX && self.bytes + request.cost_bytes() <= IN_FLIGHT_BYTES_MAX
    }

    fn begin(&mut self, request: &Request) {
        self.requests += 1;
        self.bytes += request.cost_bytes();
    }

    fn replied(&mut self, request: &Request, end: u64) {
        self.replied.push_back((end, request.cost_bytes()));
    }

    fn sent(&mut self, position: u64) {
        while self.replied.front().is_some_and(|(end, _)| *end <= position) {
            let (_, cost) = self.replied.pop_front().expect("there is a front");
            self.requests -= 1;
            self.bytes -= cost;
        }
    }
}

/// Meaning of the next bytes from the socket.
enum Intake {
    Header,
    /// Data of a write request.
    Payload(Request, Command),
    /// Data of a rejected write request.
    Discard(Request, Failure, usize),
    /// A decoded request that waits until the limits allow it.
    Blocked(Request),
    /// No more requests are accepted.
    Closed,
}

/// Next step for a client.
enum Next {
    Run(Request, Command, Bytes),
    Refuse(Request, Failure),
    /// More input is needed, or the limits do not allow another request yet.
    Wait,
}

impl Intake {
    fn next(
        &mut self,
        session: &Session,
        input: &mut BytesMut,
        in_flight: &mut InFlight,
    ) -> Result<Next, transmit::Violation> {
        loop {
            match std::mem::replace(self, Intake::Header) {
                Intake::Header => {
                    let Some(header) = input.first_chunk() else { return Ok(Next::Wait) };
                    let request = Request::decode(header)?;
                    input.advance(REQUEST_LEN);
                    *self = Intake::Blocked(request);
                }
                Intake::Blocked(request) if !in_flight.has_room(&request) => {
                    *self = Intake::Blocked(request);
                    return Ok(Next::Wait);
                }
                Intake::Blocked(request) => match session.judge(&request) {
                    Ok(Command::Disconnect) => *self = Intake::Closed,
                    Ok(command) => {
                        in_flight.begin(&request);
                        *self = Intake::Payload(request, command);
                    }
                    Err(failure) => {
                        in_flight.begin(&request);
                        *self = Intake::Discard(request, failure, request.payload_len());
                    }
                },
                Intake::Payload(request, command) => {
                    let len = request.payload_len();
                    if input.len() < len {
                        *self = Intake::Payload(request, command);
                        return Ok(Next::Wait);
                    }
                    return Ok(Next::Run(request, command, input.split_to(len).freeze()));
                }
                Intake::Discard(request, failure, left) => {
                    let here = left.min(input.len());
                    input.advance(here);
                    if here < left {
                        *self = Intake::Discard(request, failure, left - here);
                        return Ok(Next::Wait);
                    }
                    return Ok(Next::Refuse(request, failure));
                }
                Intake::Closed => {
                    *self = Intake::Closed;
                    return Ok(Next::Wait);
                }
            }
        }
    }

    fn wants_bytes(&self) -> bool {
        matches!(self, Intake::Header | Intake::Payload(..) | Intake::Discard(..))
    }

    /// Minimum free buffer space for the next read, in bytes.
    fn want_len(&self, input: &BytesMut) -> usize {
        match self {
            Intake::Payload(request, _) => request.payload_len().saturating_sub(input.len()).max(REQUEST_LEN),
            _ => REQUEST_LEN,
        }
    }
}

async fn transmission<D: BlockDevice, S: AsyncRead + AsyncWrite + Unpin>(
    export: &Export<D>,
    about: &ExportInfo,
    chosen: Chosen,
    stream: S,
    mut input: BytesMut,
    mut stop: watch::Receiver<bool>,
) -> Result<(), ConnectionError> {
    let device = &*export.device;
    let session = Session {
        size_bytes: about.size_bytes,
        read_only: about.read_only,
        block_min_bytes: about.block_min_bytes,
        zeroes_fast: device.info().zeroes_fast,
        structured: chosen.structured,
        allocation: chosen.allocation,
    };
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut running = FuturesUnordered::new();
    let mut outbox = Outbox::default();
    let mut in_flight = InFlight::default();
    let mut intake = Intake::Header;
    let mut stopping = false;
    // The first error. Requests that have started are finished anyway.
    let mut broken: Option<ConnectionError> = None;
    let mut unflushed = false;
    loop {
        loop {
            let next = match intake.next(&session, &mut input, &mut in_flight) {
                Ok(next) => next,
                Err(violation) => {
                    intake = Intake::Closed;
                    broken.get_or_insert(violation.into());
                    break;
                }
            };
            match next {
                Next::Wait => break,
                Next::Run(request, _, _) if stopping => {
                    put_answer(&session, &request, Answer::Failed(Failure::shutdown()), &mut outbox);
                    in_flight.replied(&request, outbox.end());
                }
                Next::Run(request, command, data) => {
                    running.push(async move { (request, execute(device, command, data).await) });
                }
                Next::Refuse(request, failure) => {
                    put_answer(&session, &request, Answer::Failed(failure), &mut outbox);
                    in_flight.replied(&request, outbox.end());
                }
            }
        }
        if stopping && intake.wants_bytes() {
            intake = Intake::Closed;
        }
        if matches!(broken, Some(ConnectionError::Lost(_))) {
            outbox.drop_all();
            in_flight.sent(outbox.sent_bytes());
            unflushed = false;
        }
        if matches!(intake, Intake::Closed) && running.is_empty() && outbox.is_empty() && !unflushed {
            break;
        }
        let reading = intake.wants_bytes();
        if reading {
            let want = intake.want_len(&input);
            if input.capacity() - input.len() < want {
                input.reserve(want.max(READ_LEN));
            }
        }
        tokio::select! {
            biased;
            Some((request, answer)) = running.next(), if !running.is_empty() => {
                put_answer(&session, &request, answer, &mut outbox);
                in_flight.replied(&request, outbox.end());
                // Other requests that have completed share the same write.
                while let Some(Some((request, answer))) = running.next().now_or_never() {
                    put_answer(&session, &request, answer, &mut outbox);
                    in_flight.replied(&request, outbox.end());
                }
            }
            sent = send(&mut writer, &mut outbox), if !outbox.is_empty() || unflushed => match sent {
                // TLS may hold bytes back until it is flushed.
                Ok(len) => {
                    polling::hand_over();
                    unflushed = len > 0;
                    outbox.advance(len);
                    in_flight.sent(outbox.sent_bytes());
                }
                Err(error) => {
                    intake = Intake::Closed;
                    broken = Some(error.into());
                }
            },
            read = reader.read_buf(&mut input), if reading => match read {
                // The client may have closed only its sending direction and still wait for replies.
                Ok(0) => intake = Intake::Closed,
                Ok(_) => _ = polling::heard(Medium::Socket),
                Err(error) => {
                    intake = Intake::Closed;
                    broken = Some(error.into());
                }
            },
            () = stopped(&mut stop), if !stopping => stopping = true,
        }
    }
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
    broken.map_or(Ok(()), Err)
}

/// Writes as much as the socket accepts at once. If nothing is left to write, flushes and returns 0.
async fn send<W: AsyncWrite + Unpin>(writer: &mut W, outbox: &mut Outbox) -> io::Result<usize> {
    if outbox.is_empty() {
        return writer.flush().await.map(|()| 0);
    }
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = outbox.slices(&mut slices);
    match writer.write_vectored(&slices[..count]).await {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        sent => sent,
    }
}

async fn execute<D: BlockDevice>(device: &D, command: Command, data: Bytes) -> Answer {
    let done = |result: Result<(), IoError>| match result {
        Ok(()) => Answer::Done,
        Err(error) => Answer::Failed(Failure::of(&error, true)),
    };
    match command {
        Command::Nothing | Command::Disconnect => Answer::Done,
        Command::Read { offset, len_bytes } => match device.read(offset, len_bytes).await {
            Ok(segments) => Answer::Data(segments),
            Err(error) => Answer::Failed(Failure::of(&error, false)),
        },
        Command::Write { offset, fua } => done(device.write(offset, data, fua).await),
        Command::Flush => done(device.flush().await),
        Command::Discard { offset, len_bytes, fua } => done(device.discard(offset, len_bytes, fua).await),
        Command::WriteZeroes { offset, len_bytes, how } => {
            done(device.write_zeroes(offset, len_bytes, how).await)
        }
        Command::Status { offset, len_bytes, one } => {
            let extents_max = if one { 1 } else { STATUS_EXTENTS_MAX };
            match device.status(offset, u64::from(len_bytes), extents_max).await {
                Ok(extents) => Answer::Extents(extents),
                Err(error) => Answer::Failed(Failure::of(&error, false)),
            }
        }
    }
}
