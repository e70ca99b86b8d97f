//! What this machine reports about itself.

use super::addresses::unreachable;
use cairn_conf::Layout;
use cairn_machine::disks::Disks;
use cairn_machine::network::bridges::Bridges;
use cairn_mon_api::NodeReport;
use cairn_types::SocketAddrs;
use tokio::runtime::Handle;

/// Makes one report after the other.
#[derive(Debug, Default)]
pub struct Reporter {
    disks: Disks,
    smart: cairn_node::disks::smart::Monitor,
    meter: super::guests::Meter,
    probe: cairn_vm::Probe,
    /// Why the disks or interfaces could not be listed the last time. It is logged once.
    failure: Option<String>,
}

impl Reporter {
    /// `others`: machines with two addresses, which are tried.
    pub fn report(&mut self, layout: &Layout, others: &[SocketAddrs]) -> NodeReport {
        let listed = self.disks.list(layout).map_err(|error| format!("{error:#}"));
        let interfaces = Handle::current().block_on(Bridges::of(layout).interfaces());
        let failure = listed.as_ref().err().cloned().or(interfaces.as_ref().err().map(ToString::to_string));
        if let Some(why) = failure.as_ref().filter(|_| failure != self.failure) {
            tracing::warn!("{why}");
        }
        self.failure = failure;
        let mut disks = listed.unwrap_or_default();
        self.smart.fill(&mut disks);
        NodeReport {
            disks,
            system_disk: cairn_node::load::file_system(layout.dir()),
            interfaces: interfaces.unwrap_or_default(),
            unreachable: unreachable(others),
            load: Some(self.meter.load(layout)),
            best_cpu: Handle::current().block_on(self.probe.best_cpu()),
            guest_features: Handle::current().block_on(self.probe.guest_features()),
            ..cairn_node::load::report(cairn_net::clock::now().wall)
        }
    }
}
