//! Answers Ceph's clients that a mgr has none of their commands. Without any answer they would wait for ever.

use cairn_mon_api::ceph::Service;
use cairn_mon_client::MonClient;
use cairn_msgr::{Daemon, Inbound, Outbound};
use cairn_net::Endpoint;
use cairn_types::Epoch;
use std::sync::Arc;
use tokio::sync::watch;

const MESSAGE_LEN_MAX: usize = 1 << 20;

pub async fn run(endpoint: Arc<Endpoint>, mon: MonClient, since: watch::Receiver<Option<Epoch>>) {
    let daemon =
        Daemon { service: Service::Mgr, id: 0, endpoint: &endpoint, mon: &mon, len_max: MESSAGE_LEN_MAX };
    cairn_msgr::serve(daemon, || *since.borrow(), |_, _, inbound, outbound| refuse_all(inbound, outbound))
        .await;
}

async fn refuse_all(mut inbound: Inbound, outbound: Outbound) {
    while let Some(message) = inbound.next().await {
        if let Some(refusal) = cairn_ceph::monitor::refuse_command(&message) {
            outbound.send(refusal);
            outbound.room().await;
        }
    }
}
