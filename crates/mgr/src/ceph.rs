//! Commands of Ceph's clients. A mgr may not use images, so it hands those about the trash to its process, and refuses
//! all others. Without any answer a client would wait for ever.

use crate::core::trash::{Command, Refusal, unknown_command};
use cairn_ceph::Client;
use cairn_ceph::monitor::{mgr_command, mgr_reply};
use cairn_mon_api::ceph::Service;
use cairn_mon_client::MonClient;
use cairn_msgr::{Daemon, Inbound, Outbound};
use cairn_net::Endpoint;
use cairn_types::Epoch;
use cairn_wire::ErrorCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const MESSAGE_LEN_MAX: usize = 1 << 20;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// A command about the trash. Its receiver must check the client's rights.
#[derive(Debug)]
pub struct TrashCall {
    /// Who asks.
    pub client: Client,
    /// What it asks.
    pub command: Command,
    /// Takes the output. It is closed after a timeout.
    pub reply: oneshot::Sender<Result<String, Refusal>>,
}

pub async fn run(
    endpoint: Arc<Endpoint>,
    mon: MonClient,
    since: watch::Receiver<Option<Epoch>>,
    calls: mpsc::Sender<TrashCall>,
) {
    let daemon =
        Daemon { service: Service::Mgr, id: 0, endpoint: &endpoint, mon: &mon, len_max: MESSAGE_LEN_MAX };
    let each = |client, _, inbound, outbound| serve(client, inbound, outbound, calls.clone());
    cairn_msgr::serve(daemon, || *since.borrow(), each).await;
}

async fn serve(client: Client, mut inbound: Inbound, outbound: Outbound, calls: mpsc::Sender<TrashCall>) {
    while let Some(message) = inbound.next().await {
        let Some(json) = mgr_command(&message) else { continue };
        let call = async {
            let (reply, outcome) = oneshot::channel();
            _ = calls
                .send(TrashCall { client: client.clone(), command: Command::parse(&json)?, reply })
                .await;
            outcome.await.map_err(|_| unknown_command("and this mgr cannot use images: see its log"))?
        };
        let late = |_| Err((ErrorCode::TIMEDOUT, "a pool does not answer: see `cairn health`".to_owned()));
        outbound.send(mgr_reply(
            &message,
            tokio::time::timeout(COMMAND_TIMEOUT, call).await.unwrap_or_else(late),
        ));
        outbound.room().await;
    }
}
