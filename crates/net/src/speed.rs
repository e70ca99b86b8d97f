//! Measurement of network speed by echoes over a separate connection.

use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::error::{ConnectError, SendError};
use crate::pki::Expect;
use crate::receive::{Delivery, Receive};
use cairn_types::SocketAddrs;
use cairn_wire::probe::LinkSpeed;
use cairn_wire::{Echo, EchoReply, Frame, GoodbyeReason, Lane, LaneSet, Message, Payload, RequestId};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Payload size of an echo for the throughput measurement, in bytes.
const BLOCK_LEN: usize = 256 << 10;
/// Number of echoes in flight. Their 4 MiB exceed the bandwidth-delay product of 10 Gbit/s at 3 ms.
const WINDOW: u64 = 16;
/// Maximum number of round trips measured; enough for a median.
const ROUND_TRIPS_MAX: usize = 1_000;
/// Divisor of the measuring time. The first quarter is for round trips.
const SHARE: u32 = 4;
/// Extra time for replies after the measurement: enough for [`WINDOW`] blocks at 10 Mbit/s.
const PATIENCE: Duration = Duration::from_secs(4);

/// Error from a measurement.
#[derive(Debug, Error)]
pub enum SpeedError {
    /// The connection could not be opened.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection ended during the measurement.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The peer does not answer echoes, or not in time.
    #[error("{addr} does not reply to echo messages")]
    Silent {
        /// Address of the peer.
        addr: SocketAddr,
    },
}

/// Answers an echo and returns any other frame. For handlers whose peers may measure. The reply is dropped if
/// the send queue is full, which does not happen while the peer limits its echoes in flight.
pub fn answer_echo(connection: &Connection, lane: Lane, frame: Frame) -> Option<Frame> {
    if frame.kind() != Echo::KIND {
        return Some(frame);
    }
    match frame.message::<Echo>() {
        Ok(Echo { request, return_payload }) => {
            let payload_len_bytes = frame.payload().len() as u64;
            let payload = if return_payload { frame.into_payload() } else { Payload::none() };
            let reply = Frame::new(&EchoReply { request, payload_len_bytes }, payload);
            let _ = reply.map(|reply| connection.try_send(lane, reply));
        }
        Err(error) => {
            tracing::warn!(peer = %connection.peer().name, %error, "connection closed");
            connection.abort();
        }
    }
    None
}

impl Endpoint {
    /// Measures the network to a peer that answers echoes. Takes about `time`.
    ///
    /// # Errors
    /// If the peer cannot be reached or does not answer.
    pub async fn measure(
        &self,
        addr: impl Into<SocketAddrs>,
        expect: &Expect,
        time: Duration,
    ) -> Result<LinkSpeed, SpeedError> {
        let addr = addr.into();
        let (inbox, answers) = mpsc::channel(WINDOW as usize);
        let connection = self.connect(addr, expect, LaneSet::CONTROL, Receive::Channel(inbox)).await?;
        let mut echoes = Echoes { connection: connection.clone(), answers, sent: 0 };
        let measured = timeout(time + PATIENCE, echoes.measure(time)).await;
        connection.close(GoodbyeReason::Done);
        measured.unwrap_or(Err(SpeedError::Silent { addr: addr.first }))
    }
}

struct Echoes {
    connection: Connection,
    answers: mpsc::Receiver<Delivery>,
    sent: u64,
}

impl Echoes {
    async fn measure(&mut self, time: Duration) -> Result<LinkSpeed, SpeedError> {
        let mut round_trips = Vec::new();
        let began = Instant::now();
        while round_trips.is_empty()
            || (round_trips.len() < ROUND_TRIPS_MAX && began.elapsed() < time / SHARE)
        {
            let sent = Instant::now();
            self.send(Payload::none()).await?;
            self.answer().await?;
            round_trips.push(sent.elapsed());
        }
        round_trips.sort_unstable();
        let median = round_trips[round_trips.len() / 2];
        let bytes_per_s = self.rate(time.saturating_sub(began.elapsed())).await?;
        Ok(LinkSpeed { round_trip_us: u32::try_from(median.as_micros()).unwrap_or(u32::MAX), bytes_per_s })
    }

    async fn rate(&mut self, time: Duration) -> Result<u64, SpeedError> {
        let payload = Payload::of(0, vec![0xa5; BLOCK_LEN].into());
        // The time runs from before the first block is sent until the last is answered. Any part of that time could
        // count answers that had only waited for this process.
        let began = Instant::now();
        for _ in 0..WINDOW {
            self.send(payload.clone()).await?;
        }
        let mut blocks = WINDOW;
        while began.elapsed() < time {
            self.answer().await?;
            self.send(payload.clone()).await?;
            blocks += 1;
        }
        for _ in 0..WINDOW {
            self.answer().await?;
        }
        Ok(((blocks * BLOCK_LEN as u64) as f64 / began.elapsed().as_secs_f64()) as u64)
    }

    async fn send(&mut self, payload: Payload) -> Result<(), SpeedError> {
        self.sent += 1;
        let request = RequestId { client: 0, incarnation: 0, tid: self.sent };
        let frame =
            Frame::new(&Echo { request, return_payload: false }, payload).expect("far below the limits");
        Ok(self.connection.send(Lane::Control, frame).await?)
    }

    async fn answer(&mut self) -> Result<(), SpeedError> {
        match self.answers.recv().await {
            Some(Delivery::Frame { frame, .. }) if frame.kind() == EchoReply::KIND => Ok(()),
            _ => Err(SpeedError::Silent { addr: self.connection.peer().addr }),
        }
    }
}
