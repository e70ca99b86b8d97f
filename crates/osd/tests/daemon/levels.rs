//! Clients of other releases at a real OSD.

use super::support::{Cluster, test};
use cairn_client::Client;
use cairn_mon_api::{ClusterCommand, Request};
use cairn_net::{Config, ConnectError, Connection, Delivery, Endpoint, Expect, Receive};
use cairn_types::{Level, Levels, OsdId};
use cairn_wire::op::{OpReply, OpRequest};
use cairn_wire::{ErrorCode, Frame, Kind, Lane, LaneSet, Message, Payload, RequestId};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// Connects as a client of the last release.
async fn connect(
    cluster: &Cluster,
    client: &Client,
) -> Result<(Endpoint, Connection, mpsc::Receiver<Delivery>), ConnectError> {
    let addr = cluster.osd_map(client).await.osds[&OsdId(0)].public.expect("an address").socket;
    let config = Config::new(cluster.identity("client.admin"), None);
    let build = Some(cairn_types::Build { level: Level::RELEASED, ..cairn_net::own_build() });
    let endpoint = Endpoint::bind(Config { incarnation: client.session(), build, ..config }).await;
    let (endpoint, (inbox, answers)) = (endpoint.expect("an endpoint"), mpsc::channel(1));
    let connection = endpoint
        .connect(addr, &Expect::Entity(OsdId(0).into()), LaneSet::CLIENT, Receive::Channel(inbox))
        .await?;
    Ok((endpoint, connection, answers))
}

/// A request of which an OSD can read only the id.
#[derive(Serialize, Deserialize)]
struct FutureRequest(RequestId, u8);

impl Message for FutureRequest {
    const KIND: Kind = OpRequest::KIND;
    const VERSION: u8 = OpRequest::VERSION;
    const OLDEST_READER: u8 = OpRequest::OLDEST_READER;
}

#[test]
fn an_unknown_operation_gets_an_error_and_an_old_client_is_served_until_it_is_shut_out() {
    test(async {
        let cluster = Cluster::start(1).await;
        let client = cluster.client().await;
        cluster.until_up(0).await;
        let (_endpoint, connection, mut answers) = connect(&cluster, &client).await.expect("it connects");
        for tid in 1..=2 {
            let request = RequestId { client: client.session(), incarnation: 0, tid };
            let frame = Frame::new(&FutureRequest(request, 9), Payload::none()).expect("a frame");
            connection.send(Lane::Client, frame).await.expect("it is open");
            let Some(Delivery::Frame { frame, .. }) = answers.recv().await else { panic!("no answer") };
            let reply: OpReply = frame.message().expect("a reply");
            assert_eq!((reply.request, reply.code), (request, ErrorCode::OPNOTSUPP));
        }

        let levels = Levels { cluster: Level::NEWEST, clients: Level::NEWEST };
        client.mon().change(Request::Cluster(ClusterCommand::Raise(levels))).await.expect("it is raised");
        assert!(matches!(answers.recv().await, Some(Delivery::Closed { .. })));
        let refused = connect(&cluster, &client).await.expect_err("a refusal");
        assert!(
            refused.is_refusal() && refused.to_string().contains("needs level 4 of its clients"),
            "{refused}"
        );
    });
}
