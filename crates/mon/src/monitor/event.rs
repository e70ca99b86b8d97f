//! Input events and output effects of a [`Monitor`](super::Monitor).

use crate::service::ClusterState;
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{Answer, Call, CallTag, DaemonNews, Process, Publication};
use cairn_paxos::{Message, MonId, Payload, Poison, Record, Slot};
use cairn_types::{EntityName, HostName, MonMap, SocketAddrs, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

/// The driver's identifier of a subscriber. Each subscriber is one connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Subscriber(pub u64);

/// Messages between monitors. They may be lost, reordered or repeated.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PeerMessage {
    /// A message of the replicated log.
    Log(Message),
    /// A follower forwards a call to the leader.
    Call {
        /// Incarnation of the follower.
        incarnation: u64,
        /// The follower's identifier of the call.
        tag: CallTag,
        /// The forwarded call.
        call: Call,
    },
    /// The leader's answer to a forwarded call. Decided changes are not answered, because the follower sees
    /// them in the log.
    Answer {
        /// Incarnation from the call.
        incarnation: u64,
        /// Identifier from the call.
        tag: CallTag,
        /// The result of the call.
        answer: Answer,
    },
    /// A forwarded notification from a daemon.
    News(DaemonNews),
    /// The current monitor map.
    MonMap(Box<MonMap>),
    /// The sender listens here, and not where the map says.
    Moved(SocketAddrs),
    /// The leader renews the lease for VMs of a machine that is connected to this monitor.
    Lease {
        /// The machine.
        to: HostName,
        /// The lease with the machine's orders.
        answer: Box<cairn_ha::Answer>,
    },
    /// For the leader: the processes that are connected to the sender.
    #[serde(with = "VariantSince::<2>")]
    Builds(BTreeSet<Process>),
    /// The sender has lost packets on its own path to the machine of this OSD.
    #[serde(with = "VariantSince::<3>")]
    LossTo(cairn_types::OsdId),
    /// For the leader of two rooms: this monitor runs, and looks for another leader.
    #[serde(with = "VariantSince::<4>")]
    Bypassed(MonId),
}

/// A subscriber with its subscription.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// Name of the subscriber. Its settings depend on it.
    pub who: EntityName,
    /// The maps it requests, with the versions it has.
    pub maps: MonSubscribe,
}

/// An input to a monitor.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// A message arrived over the authenticated connection of another monitor.
    Peer {
        /// The sender.
        from: MonId,
        /// The received message.
        message: PeerMessage,
    },
    /// This batch and all earlier ones are durable.
    Persisted {
        /// Number of the batch.
        batch: u64,
    },
    /// The state from [`Effect::Save`] is durable.
    Saved {
        /// Slot of the saved state.
        slot: Slot,
    },
    /// Reading or writing the storage failed. The monitor stops answering permanently.
    StorageFailed,
    /// A call arrived. [`Effect::Answer`] answers it.
    Call {
        /// The driver's identifier of the call.
        tag: CallTag,
        /// The requested change or query.
        call: Call,
    },
    /// A notification arrived from a daemon.
    News(DaemonNews),
    /// A connection subscribes to maps, or confirms the maps it received by repeating its subscription with
    /// the new versions.
    Subscribe {
        /// The subscribing connection.
        subscriber: Subscriber,
        /// The requested maps and the versions it has.
        wants: Subscription,
    },
    /// A subscriber disconnected.
    Unsubscribe {
        /// The closed connection.
        subscriber: Subscriber,
    },
    /// A monitor of this cluster that is not in a known map sent its monitor map.
    MonMap(MonMap),
    /// The process is about to stop.
    Resign,
    /// A process has connected. At the start this is also the monitor's own.
    Connected(Process),
    /// A connection of [`Event::Connected`] has ended.
    Disconnected(Process),
    /// The result of an [`Effect::Probe`].
    Probed(ProbeTarget, cairn_types::PathProbe),
}

/// A daemon whose network path a monitor probes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProbeTarget {
    /// An OSD at one end of a faulty path.
    Osd(cairn_types::OsdId),
    /// A monitor outside the quorum.
    Mon(MonId),
}

/// A complete cluster state that must become durable. It replaces the previous one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// The last slot it includes.
    pub slot: Slot,
    /// The state, encoded by [`super::encode_state`].
    pub state: Payload,
}

/// A state to write when the disk has time. Nothing waits for it except trimming the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Save {
    /// The last slot it includes.
    pub slot: Slot,
    /// The state. Its large parts share memory with the monitor's current state.
    pub state: ClusterState,
}

impl Save {
    /// Encodes the state for a driver that writes it as a single file. The time grows with the size of the
    /// state.
    pub fn encode(&self) -> Checkpoint {
        Checkpoint { slot: self.slot, state: super::encode_state(&self.state) }
    }
}

/// The reason a monitor stopped answering permanently.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Fault {
    /// The replicated log stopped.
    #[error(transparent)]
    Log(#[from] Poison),
    /// All monitors were lost, or seemed to be, and others continue without this one.
    #[error(
        "the monitors were rebuilt without this one: its data is of no use any more, and its directory can be removed"
    )]
    Replaced,
    /// A decided entry or state cannot be decoded.
    #[error(
        "the monitor cannot read what the others agreed on at {slot}; is it older than they are? Update it"
    )]
    Unreadable {
        /// Slot of the entry or state.
        slot: Slot,
    },
}

/// A notification for the driver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// This monitor became leader.
    Leads,
    /// This monitor does not lead, or the leader it follows has changed.
    Follows {
        /// The leader it follows, if it knows one.
        leader: Option<MonId>,
    },
    /// This monitor was removed and its peers no longer need it. Stop the process.
    Retired,
    /// This monitor stopped answering permanently.
    Stopped(Fault),
}

/// Records that must become durable together. Batches become durable in order.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct WriteBatch {
    /// Number for [`Event::Persisted`]. Numbers increase.
    pub number: u64,
    /// Records of the replicated log, in order.
    pub records: Vec<Record>,
    /// A complete state received from another monitor. It replaces the one on disk.
    pub checkpoint: Option<Checkpoint>,
    /// Messages to send once this batch is durable and [`Event::Persisted`] is handed in.
    pub after: Vec<(MonId, PeerMessage)>,
    /// Whether a message or a vote waits for this batch. Otherwise it may wait for a later one.
    pub must_flush: bool,
}

/// An action for the driver.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Send a message without waiting for the disk.
    Send(MonId, PeerMessage),
    /// Make a batch durable.
    Write(WriteBatch),
    /// Save a state in the background, which may take long. It replaces the one on disk unless that one is
    /// newer by then. Hand in [`Event::Saved`] afterwards.
    Save(Box<Save>),
    /// Answer a call made here. A majority has decided its contents, so it need not wait for the disk.
    Answer(CallTag, Answer),
    /// Send maps or settings to a subscriber. They need not wait for the disk either.
    Publish(Subscriber, Publication),
    /// Send the current monitor map to monitors that this one and its peers have replaced.
    Inform(MonMap),
    /// Probe the network path to a daemon. Answer with [`Event::Probed`].
    Probe(ProbeTarget, SocketAddrs),
    /// Connect to another monitor at this address, and not at the one in the monitor map.
    Dial {
        /// The monitor to connect to.
        mon: MonId,
        /// Its new address.
        addr: SocketAddrs,
    },
    /// Notify the driver.
    Notice(Notice),
}
