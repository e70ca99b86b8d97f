//! Admission of connections, and their incoming messages. Clients use the public address and OSDs the cluster
//! address. Certificates have proved their identity.

use super::driver::Shared;
use super::link::Unsent;
use super::maps;
use super::probe;
use crate::core::{ConnId, Event};
use crate::message;
use crate::object::Sender;
use cairn_net::{CloseReason, Connection, Endpoint, Handler, Incoming, Receive};
use cairn_types::{EntityAddr, EntityKind, Epoch, OsdId, SessionId};
use cairn_wire::handshake::RefusalCode;
use cairn_wire::op::{NotifyAck, OpReply, OpRequest};
use cairn_wire::{ErrorCode, Frame, Lane, Message as _, Payload, RequestId};
use std::sync::Arc;
use std::task::{Context, Poll};

/// Peer of a connection.
#[derive(Clone, Debug)]
pub enum Who {
    Client(Sender),
    /// Another OSD that connected to this one.
    Peer(OsdId),
    /// Another OSD that connected to the public address.
    PublicPeer(OsdId),
    /// Another OSD that this one connected to.
    Dialed(OsdId),
}

impl Who {
    pub fn peer(&self) -> Option<OsdId> {
        match self {
            Who::Client(..) => None,
            Who::Peer(osd) | Who::PublicPeer(osd) | Who::Dialed(osd) => Some(*osd),
        }
    }
}

/// Handler for the messages of one connection.
pub struct PeerHandler {
    pub shared: Arc<Shared>,
    pub conn: ConnId,
    pub who: Who,
    /// Replies that wait to be sent on the connection.
    pub unsent: Arc<Unsent>,
}

/// Reason to close a connection because of an invalid message.
#[derive(Debug, thiserror::Error)]
enum RejectedFrame {
    #[error("{0} is not for an OSD to answer, on the {1} lane")]
    Kind(cairn_wire::Kind, Lane),
    /// This one is answered instead, since the connection carries the client's other operations.
    #[error("an operation of a newer release")]
    Unknown(RequestId),
    #[error(transparent)]
    Message(#[from] cairn_wire::MessageError),
    #[error(transparent)]
    Peer(#[from] message::PeerMessageError),
}

impl PeerHandler {
    fn event(&self, lane: Lane, frame: Frame) -> Result<Event, RejectedFrame> {
        let conn = self.conn;
        if !matches!(self.who, Who::Client(..)) {
            let message = message::from_frame(lane, frame)?;
            return Ok(Event::Peer { conn, message });
        }
        match (frame.kind(), lane) {
            (OpRequest::KIND, Lane::Client) => {
                let unknown =
                    |error| frame.first_field().map_or(RejectedFrame::Message(error), RejectedFrame::Unknown);
                let request = Box::new(frame.flat_message::<OpRequest>().map_err(unknown)?);
                let payload = frame.into_payload();
                Ok(Event::ClientRequest { conn, request, payload })
            }
            (NotifyAck::KIND, _) => Ok(Event::NotifyAck { conn, ack: frame.message()? }),
            (kind, lane) => Err(RejectedFrame::Kind(kind, lane)),
        }
    }
}

impl Handler for PeerHandler {
    /// Pauses reading from a client that does not receive its replies.
    fn poll_ready(&self, lane: Lane, cx: &mut Context<'_>) -> Poll<()> {
        match (&self.who, lane) {
            (Who::Client(..), Lane::Client) => self.unsent.poll_taken(cx),
            _ => Poll::Ready(()),
        }
    }

    fn on_frame(&self, connection: &Connection, lane: Lane, mut frame: Frame) {
        if !self.shared.is_open(self.conn) {
            self.shared.open(self, connection, false);
            if !self.shared.is_open(self.conn) {
                return;
            }
        }
        if !matches!(frame.kind(), OpRequest::KIND | message::PeerWrite::KIND | message::PeerDurable::KIND) {
            let unanswered = probe::answer(self, connection, lane, frame)
                .and_then(|frame| maps::answer(self, connection, frame));
            let Some(unanswered) = unanswered else { return };
            frame = unanswered;
        }
        match self.event(lane, frame) {
            Ok(event) => self.shared.handle(event),
            Err(RejectedFrame::Unknown(request)) => {
                let (code, results) = (ErrorCode::OPNOTSUPP, Default::default());
                let reply = OpReply { request, epoch: Epoch(0), code, user_version: 0, results };
                let sent = Frame::new(&reply, Payload::none()).map(|frame| connection.try_send(lane, frame));
                if !matches!(sent, Ok(Ok(()))) {
                    connection.abort();
                }
            }
            Err(error) => {
                tracing::warn!(peer = %connection.peer().name, %error, "the connection is ended");
                connection.abort();
            }
        }
    }

    fn on_closed(&self, connection: &Connection, reason: &CloseReason) {
        tracing::debug!(peer = %connection.peer().name, %reason, "a connection is over");
        self.shared.open(self, connection, true);
        self.shared.closed(self.conn, reason);
    }
}

/// Identifies a client. Its session must belong to the name in its certificate.
fn client(incoming: &Incoming) -> Result<Who, &'static str> {
    let (entity, client) = (incoming.name().clone(), incoming.incarnation());
    if !SessionId(client).belongs_to(&entity) {
        return Err("the session shown is none of yours; open one with the monitors");
    }
    // The port of a client is arbitrary.
    let addr = EntityAddr { socket: (incoming.addr().ip(), 0).into(), nonce: client };
    Ok(Who::Client(Sender {
        client,
        addr,
        entity,
        key: incoming.key(),
        is_ceph: false,
        host: incoming.host().cloned(),
    }))
}

/// Identifies a peer on the public address.
fn of_public(incoming: &Incoming) -> Result<Who, &'static str> {
    match incoming.name().kind() {
        EntityKind::Client | EntityKind::Mgr => client(incoming),
        EntityKind::Osd => incoming
            .name()
            .osd_id()
            .map(Who::PublicPeer)
            .ok_or("the certificate names an OSD without a number"),
        EntityKind::Mon => Err("an OSD connects to the monitors, not they to it"),
    }
}

/// Identifies a peer on the cluster address.
fn of_cluster(incoming: &Incoming, whoami: OsdId) -> Result<Who, &'static str> {
    match incoming.name().osd_id() {
        Some(osd) if osd != whoami => Ok(Who::Peer(osd)),
        Some(_) => Err("this is the OSD of that number"),
        None => Err("only OSDs connect here; clients use the public address"),
    }
}

/// Returns the reason to refuse a client that has no key any more. Clients take it as final. A key that the map does not
/// have may be newer than the map, so the core decides about the operations of its owner.
fn revoked(shared: &Shared, who: &Who) -> Option<String> {
    let Who::Client(Sender { entity, .. }) = who else { return None };
    let is_revoked = shared.serving_map()?.auth.get(entity)?.is_revoked();
    is_revoked.then(|| format!("the certificate of {entity} is revoked"))
}

/// Accepts authorized connections until the endpoint closes.
pub async fn accept(shared: Arc<Shared>, endpoint: Arc<Endpoint>, is_public: bool) {
    while let Some(incoming) = endpoint.accept().await {
        let who = if is_public { of_public(&incoming) } else { of_cluster(&incoming, shared.whoami) };
        let shared = shared.clone();
        tokio::spawn(async move {
            let who = match who {
                Ok(who) => who,
                Err(why) => return incoming.refuse(RefusalCode::IDENTITY, why).await,
            };
            if let Some(why) = revoked(&shared, &who) {
                return incoming.refuse(RefusalCode::REVOKED, why).await;
            }
            if let Some(why) =
                shared.serving_map().and_then(|map| map.levels.too_old(incoming.name(), incoming.build()))
            {
                return incoming.refuse(RefusalCode::VERSION, why).await;
            }
            let conn = shared.next_conn();
            let handler = Arc::new(PeerHandler { shared: shared.clone(), conn, who, unsent: Arc::default() });
            if let Ok(connection) = incoming.accept(Receive::Handler(handler.clone())).await {
                shared.open(&handler, &connection, false);
            }
        });
    }
}
