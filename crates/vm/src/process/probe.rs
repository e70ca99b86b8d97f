//! Tests the service of a running guest.

use super::{Driver, Input};
use crate::guest::service::Service;
use cairn_ha::{Note, VmName};
use cairn_mon_api::hardware::Probe;
use cairn_mon_client::MonClient;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts in a row that must fail, and the pause between them.
const ATTEMPTS: usize = 3;
const RETRY: Duration = Duration::from_secs(2);
/// Time in which a guest may boot, unless its service has answered before.
const BOOT: Duration = Duration::from_secs(300);

async fn ask(probe: &Probe, address: Option<SocketAddr>) -> Result<(), String> {
    let address =
        address.ok_or("its address is not known: give it one with --ip, or install the guest agent")?;
    let answer = async {
        match &probe.path {
            Some(path) => cairn_fetch::probe(&format!("http://{address}{path}")).await,
            None => tokio::net::TcpStream::connect(address)
                .await
                .map(drop)
                .map_err(|error| format!("cannot connect to {address}: {error}")),
        }
    };
    timeout(TIMEOUT, answer).await.unwrap_or_else(|_| Err(format!("{address} does not answer")))
}

async fn follow(mon: MonClient, vm: VmName, guest: Arc<Service>, inputs: mpsc::UnboundedSender<Input>) {
    let mut boots_until = Instant::now() + BOOT;
    loop {
        // Without monitors, nobody would learn the result.
        if let Ok(whole) = mon.vm(&vm).await {
            let mut fault = None;
            if let Some(probe) = &whole.hardware.probe {
                for _ in 0..ATTEMPTS {
                    let answer = ask(probe, whole.current().address_for(probe, &guest.addresses())).await;
                    fault = answer.err().map(|why| Note::new(&format!("its probe {probe} fails: {why}")));
                    if fault.is_none() {
                        boots_until = Instant::now();
                        break;
                    }
                    sleep(RETRY).await;
                }
            }
            let _ = inputs.send(Input::Service(fault.filter(|_| Instant::now() >= boots_until)));
        }
        sleep(INTERVAL).await;
    }
}

impl Driver {
    pub(super) fn follow_probe(&self, guest: Arc<Service>) {
        if let Some(client) = &self.client {
            tokio::spawn(follow(client.mon().clone(), self.start.vm.clone(), guest, self.inputs.clone()));
        }
    }
}
