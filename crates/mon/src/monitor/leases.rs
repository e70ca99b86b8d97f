//! Leases of machines for their VMs. A machine may be connected to any monitor: that one passes its renewals to
//! the leader, and the answers back. Nobody waits for them, and lost ones are not repeated: the next renewal
//! follows within half a second.

use super::inbox::Input;
use super::{Effect, Monitor, PeerMessage};
use cairn_ha::Renewal;
use cairn_mon_api::Publication;
use cairn_types::{HostName, MonId};

impl Monitor {
    /// Takes a renewal, which arrived at the monitor `via`. It waits like a read: what a leader grants must hold also
    /// if it is being replaced.
    pub(super) fn take_renewal(&mut self, via: MonId, node: HostName, renewal: Box<Renewal>) {
        if let Some(lead) = &mut self.lead {
            lead.inbox.push(self.now.steady, Input::Renewal { via, node, renewal });
        }
    }

    pub(super) fn send_leases(&mut self, out: &mut Vec<Effect>) {
        let leases = self.lead.as_mut().map(|lead| lead.take_leases()).unwrap_or_default();
        for (via, to, answer) in leases {
            let answer = Box::new(answer);
            if via == self.node.id() {
                self.publish_lease(&to, answer, out)
            } else {
                out.push(Effect::Send(via, PeerMessage::Lease { to, answer }))
            }
        }
    }

    /// Passes a lease on to the machine, which is connected to this monitor.
    pub(super) fn publish_lease(&self, to: &HostName, answer: Box<cairn_ha::Answer>, out: &mut Vec<Effect>) {
        let publication = Publication::Lease(answer);
        for subscriber in self.subscribers.of_machine(to) {
            out.push(Effect::Publish(subscriber, publication.clone()));
        }
    }
}
