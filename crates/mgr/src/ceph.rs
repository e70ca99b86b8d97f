//! Commands of Ceph's clients. A mgr may not use images, so it hands those about the trash to its process. It answers
//! `rbd perf`, and refuses all others. Without any answer a client would wait for ever.

use crate::core::rbd_perf;
use crate::core::trash::{Command, Refusal, unknown_command};
use cairn_ceph::Client;
use cairn_ceph::monitor::{mgr_command, mgr_reply};
use cairn_mon_api::ceph::Service;
use cairn_mon_client::MonClient;
use cairn_msgr::{Daemon, Inbound, Outbound};
use cairn_net::Endpoint;
use cairn_types::{ClusterLoad, Epoch, ImageKey, OsdMap};
use cairn_wire::ErrorCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const MESSAGE_LEN_MAX: usize = 1 << 20;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// What a mgr asks of the part of its process that may use images.
#[derive(Debug)]
pub enum ImageCall {
    Trash(TrashCall),
    /// The names of these images.
    Names(Vec<ImageKey>, oneshot::Sender<Vec<(ImageKey, String)>>),
}

/// The map and the load as of the last digest.
pub type LoadWatch = watch::Receiver<Option<(OsdMap, ClusterLoad)>>;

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
    load: LoadWatch,
    calls: mpsc::Sender<ImageCall>,
) {
    let daemon =
        Daemon { service: Service::Mgr, id: 0, endpoint: &endpoint, mon: &mon, len_max: MESSAGE_LEN_MAX };
    let each = |client, _, inbound, outbound| serve(client, inbound, outbound, load.clone(), calls.clone());
    cairn_msgr::serve(daemon, || *since.borrow(), each).await;
}

async fn serve(
    client: Client,
    mut inbound: Inbound,
    outbound: Outbound,
    load: LoadWatch,
    calls: mpsc::Sender<ImageCall>,
) {
    while let Some(message) = inbound.next().await {
        let Some(json) = mgr_command(&message) else { continue };
        let call = async {
            if let Some(arguments) = rbd_perf::parse(&json) {
                let known = load.borrow();
                let (map, load) =
                    known.as_ref().ok_or((ErrorCode::AGAIN, "this mgr is not active yet".to_owned()))?;
                let revoked = || (ErrorCode::ACCES, format!("the key of {} is revoked", client.name));
                let rights = map.rights(&client.name, &client.key).ok_or_else(revoked)?;
                return Ok(rbd_perf::answer(&arguments, map, load, rights));
            }
            let (reply, outcome) = oneshot::channel();
            _ = calls
                .send(ImageCall::Trash(TrashCall {
                    client: client.clone(),
                    command: Command::parse(&json)?,
                    reply,
                }))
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
