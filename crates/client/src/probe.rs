//! Measurements by OSDs on their machines. They use separate connections, not those for operations.

use crate::client::{Client, ClientOptions};
use crate::error::ClientError;
use cairn_net::{
    Config, ConnectError, Connection, Delivery, Endpoint, Expect, Receive, SendError, SpeedError,
};
use cairn_types::{EntityName, OsdId, SocketAddrs, Timestamp};
use cairn_wire::probe::{DiskSpeed, LinkSpeed, OsdUsage, PROBE_MS_MAX, Probe, ProbeReply, SlowOp};
use cairn_wire::{Frame, GoodbyeReason, Lane, LaneSet, Message, Payload};
use std::time::Duration;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Maximum time for a reply, in addition to the duration of the measurement.
const PATIENCE: Duration = Duration::from_secs(15);

/// Error from requesting a measurement.
#[derive(Debug, Error)]
pub enum ProbeError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{osd} is not up")]
    Down { osd: OsdId },
    #[error("cannot reach {osd}: {source}")]
    Connect { osd: OsdId, source: ConnectError },
    #[error("cannot measure the network to {osd}: {source}")]
    Speed { osd: OsdId, source: SpeedError },
    #[error("the connection to {osd} ended")]
    Closed { osd: OsdId },
    #[error("{osd}: {why}")]
    Refused { osd: OsdId, why: String },
}

impl From<SendError> for Closed {
    fn from(_: SendError) -> Closed {
        Closed
    }
}

/// Error for a connection that has closed.
struct Closed;

/// Connects to OSDs to request measurements.
pub struct Prober {
    /// Kept open, because OSDs accept only connections with a session that the monitors know.
    client: Client,
    endpoint: Endpoint,
}

impl Prober {
    /// Connects to the cluster with a new session.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    pub async fn connect(options: &ClientOptions) -> Result<Prober, ProbeError> {
        let client = Client::connect(options).await?;
        let config = Config { incarnation: client.session(), ..Config::new(options.identity.clone(), None) };
        let endpoint = Endpoint::bind(config).await.map_err(ClientError::from)?;
        Ok(Prober { client, endpoint })
    }

    fn addr(&self, osd: OsdId) -> Result<SocketAddrs, ProbeError> {
        let map = self.client.map();
        let info = map.as_ref().and_then(|map| map.osds.get(&osd)).filter(|info| info.up);
        Ok(info.and_then(|info| info.public).ok_or(ProbeError::Down { osd })?.socket)
    }

    /// Connects to an OSD.
    ///
    /// # Errors
    /// If the OSD is down or cannot be reached.
    pub async fn osd(&self, osd: OsdId) -> Result<OsdProbe, ProbeError> {
        let (inbox, answers) = mpsc::channel(1);
        let (addr, expect) = (self.addr(osd)?, Expect::Entity(EntityName::from(osd)));
        let made = self.endpoint.connect(addr, &expect, LaneSet::CONTROL, Receive::Channel(inbox)).await;
        let connection = made.map_err(|source| ProbeError::Connect { osd, source })?;
        Ok(OsdProbe { osd, connection, answers })
    }

    /// Measures the network between this client and an OSD.
    ///
    /// # Errors
    /// As for [`Prober::osd`].
    pub async fn link(&self, osd: OsdId, time: Duration) -> Result<LinkSpeed, ProbeError> {
        let expect = Expect::Entity(EntityName::from(osd));
        let measured = self.endpoint.measure(self.addr(osd)?, &expect, time).await;
        measured.map_err(|source| ProbeError::Speed { osd, source })
    }
}

/// Connection to one OSD for requesting measurements.
pub struct OsdProbe {
    osd: OsdId,
    connection: Connection,
    answers: mpsc::Receiver<Delivery>,
}

impl OsdProbe {
    /// Number of the OSD.
    pub fn osd(&self) -> OsdId {
        self.osd
    }

    /// Returns the counters and the resource usage of the OSD since it started.
    ///
    /// # Errors
    /// If the OSD does not reply.
    pub async fn usage(&mut self) -> Result<OsdUsage, ProbeError> {
        match self.ask(Probe::Usage, Duration::ZERO).await? {
            ProbeReply::Usage(usage) => Ok(usage),
            _ => Err(ProbeError::Closed { osd: self.osd }),
        }
    }

    /// Returns the slowest operations that have arrived at the OSD since a time. That needs level 4.
    ///
    /// # Errors
    /// If the OSD refuses or does not reply.
    pub async fn slow_ops(&mut self, since: Timestamp) -> Result<Vec<SlowOp>, ProbeError> {
        match self.ask(Probe::SlowOps(since), Duration::ZERO).await? {
            ProbeReply::SlowOps(ops) => Ok(ops.into_vec()),
            _ => Err(ProbeError::Closed { osd: self.osd }),
        }
    }

    /// Lets the OSD measure its disk, without the store.
    ///
    /// # Errors
    /// If the OSD refuses or does not reply.
    pub async fn disk(&mut self, time: Duration) -> Result<Vec<DiskSpeed>, ProbeError> {
        match self.ask(Probe::Disk { for_ms: ms(time) }, time).await? {
            ProbeReply::Disk(speeds) => Ok(speeds.into_vec()),
            _ => Err(ProbeError::Closed { osd: self.osd }),
        }
    }

    /// Lets the OSD measure the network to another OSD.
    ///
    /// # Errors
    /// If the OSD refuses or does not reply.
    pub async fn link(&mut self, to: OsdId, time: Duration) -> Result<LinkSpeed, ProbeError> {
        match self.ask(Probe::Link { to, for_ms: ms(time) }, time).await? {
            ProbeReply::Link(speed) => Ok(speed),
            _ => Err(ProbeError::Closed { osd: self.osd }),
        }
    }

    async fn ask(&mut self, probe: Probe, time: Duration) -> Result<ProbeReply, ProbeError> {
        let osd = self.osd;
        match timeout(time + PATIENCE, self.answer(probe)).await {
            Ok(Ok(ProbeReply::Refused { why })) => Err(ProbeError::Refused { osd, why }),
            Ok(Ok(reply)) => Ok(reply),
            // A late reply must not be taken for the reply to the next request.
            Ok(Err(Closed)) | Err(_) => {
                self.connection.abort();
                Err(ProbeError::Closed { osd })
            }
        }
    }

    async fn answer(&mut self, probe: Probe) -> Result<ProbeReply, Closed> {
        let frame = Frame::new(&probe, Payload::none()).map_err(|_| Closed)?;
        self.connection.send(Lane::Control, frame).await?;
        match self.answers.recv().await {
            Some(Delivery::Frame { frame, .. }) if frame.kind() == ProbeReply::KIND => {
                frame.message().map_err(|_| Closed)
            }
            _ => Err(Closed),
        }
    }
}

impl Drop for OsdProbe {
    /// Closes the connection, which also stops a measurement in progress.
    fn drop(&mut self) {
        self.connection.close(GoodbyeReason::Done);
    }
}

fn ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).clamp(1, PROBE_MS_MAX)
}
