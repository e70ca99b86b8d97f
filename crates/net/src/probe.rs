//! Probes of the network path to another process's TCP port. `docs/internals/format/wire.md` has the exchange.
//!
//! A probe judges by what the two kernels do, so a busy or stopped process at either end fails none. The sockets are
//! polled and not awaited for the same reason: a timer may fire before a runtime has looked at its events.

use crate::carrier::tcp::{self, Flight};
use cairn_types::{PathFault, PathProbe, SocketAddrs};
use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Each byte of a probe and of its echo. Neither TLS nor Ceph's protocol begins with it.
pub(crate) const FILLER: u8 = 0xCA;
const TIMEOUT: Duration = Duration::from_millis(PathProbe::TIMEOUT_MS);
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(25);

/// What a trial waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Connection,
    /// The other kernel's acknowledgement of a full segment, and then the first byte of the echo.
    Acknowledgement,
    /// The full segment of the echo, which was sent right behind its first byte.
    Echo,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Clean,
    Retransmitted,
    Failed(PathFault),
    /// This process lacks descriptors or memory, which says nothing about the path.
    Untried,
}

struct Trial {
    socket: Socket,
    stage: Stage,
    deadline: Instant,
}

impl Trial {
    fn start(addr: SocketAddr) -> io::Result<Trial> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM.nonblocking(), None)?;
        socket.set_tcp_nodelay(true)?;
        // A reset leaves nothing behind that goes on retransmitting.
        socket.set_linger(Some(Duration::ZERO))?;
        match socket.connect(&addr.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(Trial { socket, stage: Stage::Connection, deadline: Instant::now() + TIMEOUT }),
        }
    }

    fn enter(&mut self, stage: Stage) -> io::Result<Option<Outcome>> {
        (self.stage, self.deadline) = (stage, Instant::now() + TIMEOUT);
        self.poll()
    }

    fn poll(&mut self) -> io::Result<Option<Outcome>> {
        // The clock comes first, so that a pause of this thread counts for the peer.
        let is_late = Instant::now() >= self.deadline;
        if let Some(error) = self.socket.take_error()? {
            return Err(error);
        }
        if self.stage == Stage::Connection {
            if self.socket.peer_addr().is_err() {
                return Ok(is_late.then_some(Outcome::Failed(PathFault::Unanswered)));
            }
            self.socket
                .send_with_flags(&vec![FILLER; tcp::segment_len(&self.socket)?], libc::MSG_NOSIGNAL)?;
            return self.enter(Stage::Acknowledgement);
        }
        let flight = Flight::of(&self.socket)?;
        let passed = if flight.retransmitted == 0 { Outcome::Clean } else { Outcome::Retransmitted };
        let mut byte = [0];
        match self.socket.read(&mut byte) {
            Ok(1) if byte == [FILLER] && self.stage == Stage::Acknowledgement => self.enter(Stage::Echo),
            // An older release answers something else.
            Ok(_) => Ok(Some(passed)),
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            Err(_) if !is_late => Ok(None),
            Err(_) if self.stage == Stage::Echo => Ok(Some(Outcome::Failed(PathFault::LargeInbound))),
            Err(_) if flight.queued_bytes > 0 => Ok(Some(Outcome::Failed(PathFault::LargeOutbound))),
            Err(_) => Ok(Some(passed)),
        }
    }
}

fn outcome_of(error: &io::Error) -> Outcome {
    match error.kind() {
        ErrorKind::ConnectionRefused => Outcome::Failed(PathFault::Refused),
        ErrorKind::HostUnreachable
        | ErrorKind::NetworkUnreachable
        | ErrorKind::NetworkDown
        | ErrorKind::PermissionDenied
        | ErrorKind::TimedOut => Outcome::Failed(PathFault::Unanswered),
        _ if matches!(
            error.raw_os_error(),
            Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
        ) =>
        {
            Outcome::Untried
        }
        // A reset is an answer.
        _ => Outcome::Clean,
    }
}

async fn run_trials(addr: SocketAddr, count: u8) -> Vec<Outcome> {
    let (mut trials, mut outcomes) = (Vec::new(), Vec::new());
    for _ in 0..count {
        match Trial::start(addr) {
            Ok(trial) => trials.push(trial),
            Err(error) => outcomes.push(outcome_of(&error)),
        }
    }
    let mut pause = POLL_MIN;
    while !trials.is_empty() {
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(POLL_MAX);
        trials.retain_mut(|trial| {
            let outcome = trial.poll().unwrap_or_else(|error| Some(outcome_of(&error)));
            outcomes.extend(outcome);
            outcome.is_none()
        });
    }
    outcomes
}

fn summarize(outcomes: &[Outcome]) -> Option<PathProbe> {
    Some(match outcomes {
        _ if outcomes.contains(&Outcome::Untried) => return None,
        // A process that starts or ends during the probe refuses only some.
        _ if outcomes.contains(&Outcome::Failed(PathFault::Refused)) => PathProbe::Failed(PathFault::Refused),
        [first @ Outcome::Failed(fault), rest @ ..] if rest.iter().all(|other| other == first) => {
            PathProbe::Failed(*fault)
        }
        _ => PathProbe::Lost(outcomes.iter().filter(|outcome| **outcome != Outcome::Clean).count() as u8),
    })
}

/// Probes the path to the port of a daemon. Of two addresses the first counts unless it fails, as for connections.
/// It waits while this process can open no sockets: any verdict would be false, and the other end probes too.
pub async fn probe_path(addrs: SocketAddrs) -> PathProbe {
    let probe = async |addr: SocketAddr| {
        let mut has_warned = false;
        loop {
            if let Some(verdict) = summarize(&run_trials(addr, PathProbe::TRIALS).await) {
                return verdict;
            }
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!("cannot probe {addr}: no file descriptors or memory are left; trying again");
            }
            tokio::time::sleep(TIMEOUT).await;
        }
    };
    let Some(second) = addrs.all().nth(1) else { return probe(addrs.first).await };
    match tokio::join!(probe(addrs.first), probe(second)) {
        (PathProbe::Failed(_), second @ PathProbe::Lost(_)) => second,
        (first, _) => first,
    }
}

/// Whether the path to a daemon's port loses a full packet in either direction.
pub(crate) async fn loses_large_packets(addr: SocketAddr) -> bool {
    let outcomes = run_trials(addr, 1).await;
    matches!(outcomes[..], [Outcome::Failed(PathFault::LargeOutbound | PathFault::LargeInbound)])
}

/// Answers a probe. The caller must limit the time.
pub(crate) async fn echo(mut socket: TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let segment = vec![FILLER; tcp::segment_len(&socket)?];
    socket.write_all(&[FILLER]).await?;
    socket.write_all(&segment).await?;
    // Closing with unread data would send a reset, which overtakes a lost echo.
    let most = 2 * tcp::SEGMENT_LEN_MAX as u64;
    tokio::io::copy(&mut socket.take(most), &mut tokio::io::sink()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn probe_of<F: Future<Output: Send> + Send + 'static>(serve: fn(TcpStream) -> F) -> PathProbe {
        let listener = tcp::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket));
            }
        });
        probe_path(addr.into()).await
    }

    #[tokio::test]
    async fn a_working_path_passes_whatever_the_process_does() {
        assert_eq!(probe_of(echo).await, PathProbe::CLEAN);
        assert_eq!(
            probe_of(|socket| async move { drop(socket) }).await,
            PathProbe::CLEAN,
            "an older release"
        );
        let stopped = tcp::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        assert_eq!(probe_path(stopped.local_addr().unwrap().into()).await, PathProbe::CLEAN);
    }

    #[tokio::test]
    async fn an_echo_without_its_full_segment_shows_a_wrong_mtu() {
        let short = |mut socket: TcpStream| async move {
            socket.write_all(&[FILLER]).await?;
            socket.read_to_end(&mut Vec::new()).await
        };
        assert_eq!(probe_of(short).await, PathProbe::Failed(PathFault::LargeInbound));
    }

    #[test]
    fn different_failures_count_as_loss() {
        let [cut, large] = [PathFault::Unanswered, PathFault::LargeOutbound].map(Outcome::Failed);
        assert_eq!(summarize(&[large; 8]), Some(PathProbe::Failed(PathFault::LargeOutbound)));
        assert_eq!(
            summarize(&[cut, large, Outcome::Retransmitted, Outcome::Clean]),
            Some(PathProbe::Lost(3))
        );
    }

    #[test]
    fn a_lack_of_descriptors_gives_no_verdict() {
        assert_eq!(summarize(&[outcome_of(&io::Error::from_raw_os_error(libc::EMFILE)); 8]), None);
    }
}
