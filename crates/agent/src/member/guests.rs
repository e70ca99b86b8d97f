//! The load of this machine and its guests, and requests to their guest agents.

use cairn_conf::Layout;
use cairn_ha::VmName;
use cairn_mon_api::Output;
use cairn_mon_api::load::{Counters, Load};
use cairn_mon_client::MonClient;
use cairn_vm::guest::remote::{self, Request};
use cairn_vm::run_dir::RunDir;
use std::time::Instant;
use tokio::runtime::Handle;

/// The previous reading.
#[derive(Debug, Default)]
pub struct Meter(Option<(Instant, Counters)>);

impl Meter {
    /// Must be called in a blocking task.
    pub fn load(&mut self, layout: &Layout) -> Load {
        let now = cairn_node::counters::read();
        let before = self.0.replace((Instant::now(), now));
        Load {
            per_second: before.map(|(at, before)| now.per_second(&before, at.elapsed())).unwrap_or_default(),
            guests: Handle::current().block_on(remote::reports(&RunDir::parent(layout))),
        }
    }
}

pub async fn ask(mon: &MonClient, layout: &Layout, vm: &VmName, request: Request) -> anyhow::Result<Output> {
    let incarnation = mon.vm(vm).await?.vm.placement.incarnation;
    remote::ask(&RunDir::new(&RunDir::parent(layout), incarnation), request).await?;
    Ok(Output::Nothing)
}
