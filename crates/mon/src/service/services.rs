//! The services of the monitors. Each is a part of the cluster state, with the requests that change it.
//!
//! To add one, implement [`Service`] in a folder of its own and append it to the list at the end of this
//! file.

use super::health::View;
use super::watch::{Due, Observe};
use super::{ApplyError, ClusterState, Genesis, Refusal, osd, vms};
use cairn_core::Steady;
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{Config, LeaderCommand, Publication, Query, Reading, Reply, Request};
use cairn_types::{Digest, EntityName, Health, MgrMap, MonMap, Timestamp};
use serde::{Deserialize, Serialize};

/// A service. The value is its state, which is the same on all monitors.
pub trait Service: Sized {
    /// The state while a transaction is built. It is cloned for each request, so clones must be cheap.
    type Draft: Clone;
    /// Change that a transaction makes. It is written to the log.
    type Change;
    /// Memory of the leader, for timeouts. `()` for services without any.
    type Watch: Observe;

    /// Returns the state of a new cluster.
    fn new(genesis: &Genesis) -> Self;

    /// Returns the state for a cluster that is older than the service. `None` if there is no such cluster.
    fn absent() -> Option<Self> {
        None
    }

    /// Whether the state has to be stored. That of a new service must not be until the cluster has its level.
    fn is_stored(&self) -> bool {
        true
    }

    /// Returns a draft without changes.
    fn draft(&self) -> Self::Draft;

    /// Carries out a change that the leader decided on by itself. Returns `None` if it concerns another
    /// service.
    fn lead(_draft: &mut ServiceDraft<'_, Self>, _command: &LeaderCommand) -> Option<Result<Reply, Refusal>> {
        None
    }

    /// Checks what a request changed, as the last step of each request. Returns the number of entries
    /// examined.
    fn check(_before: &Self::Draft, _next: &mut Self::Draft) -> Result<usize, Refusal> {
        Ok(0)
    }

    /// Returns the difference between this state and a draft, or `None` if there is none.
    fn changes(&self, next: Self::Draft, now: Timestamp) -> Option<Self::Change>;

    /// Applies a change. The result must not depend on anything else. It is dropped after an error.
    fn apply(&mut self, change: &Self::Change) -> Result<(), ApplyError>;

    /// Answers a query. Returns `None` if it is meant for another service.
    fn read(&self, _query: Query) -> Option<Result<Reading, Refusal>> {
        None
    }

    /// Returns the newest version for a subscriber that lacks it, and records it in `wants` as sent.
    fn publish(&self, _who: &EntityName, _wants: &mut MonSubscribe) -> Option<Publication> {
        None
    }

    /// Reports the problems that the service knows of.
    fn health(_view: View<'_>, _health: &mut Health) {}
}

/// A request that a service carries out.
pub(super) trait Command<S: Service> {
    /// Changes the draft, or returns the reason against it. The changes of a rejected request are dropped.
    fn run(&self, draft: &mut ServiceDraft<'_, S>) -> Result<Reply, Refusal>;
}

/// Context of a request. A service reads the states of the others, and changes only its own part.
pub struct ServiceDraft<'a, S: Service> {
    /// The service's part, with the changes of earlier requests in the same transaction.
    pub(super) next: &'a mut S::Draft,
    /// The state that the transaction is based on.
    pub(super) base: &'a ClusterState,
    /// The current settings.
    pub(super) config: &'a Config,
    /// The leader's wall-clock time.
    pub(super) now: Timestamp,
    /// Number of entries examined so far. Add what does not only depend on the size of the request.
    pub(super) work: &'a mut usize,
}

impl<S: Service> ServiceDraft<'_, S> {
    /// Tries a request. If it is rejected, it has no effect.
    fn attempt(
        mut self,
        run: impl FnOnce(&mut Self) -> Option<Result<Reply, Refusal>>,
    ) -> Option<Result<Reply, Refusal>> {
        let before = self.next.clone();
        let tried = run(&mut self)?.and_then(|reply| {
            *self.work += S::check(&before, self.next)?;
            Ok(reply)
        });
        if tried.is_err() {
            *self.next = before;
        }
        Some(tried)
    }
}

/// Defines everything that contains one item for each service. A line names the service, its field, the type
/// of its state, and the variants of [`Request`] that it carries out.
macro_rules! services {
    ($($(#[$since:meta])? $Service:ident($service:ident: $State:ty) runs [$($Request:ident),*];)*) => {
        /// The states of all services.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[serde(into = "Vec<State>", try_from = "Vec<State>")]
        pub struct Services { $(pub $service: $State,)* }

        /// The state of one service as it is stored.
        #[derive(Clone, Serialize, Deserialize)]
        enum State { $($(#[$since])? $Service($State),)* }

        /// Change of one service in a transaction.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub enum Change { $($(#[$since])? $Service(<$State as Service>::Change),)* }

        /// The drafts of all services.
        #[derive(Clone, Debug)]
        pub(super) struct Drafts {
            /// Number of the newest client session.
            pub last_client: u64,
            $(pub $service: <$State as Service>::Draft,)*
        }

        /// Memory of the leader for all services. A new leader starts without it.
        #[derive(Clone, Debug, Default)]
        pub struct Watch { $(pub $service: <$State as Service>::Watch,)* }

        impl From<Services> for Vec<State> {
            fn from(services: Services) -> Self {
                let all = [$(services.$service.is_stored().then(|| State::$Service(services.$service)),)*];
                all.into_iter().flatten().collect()
            }
        }

        impl TryFrom<Vec<State>> for Services {
            type Error = &'static str;

            fn try_from(states: Vec<State>) -> Result<Self, Self::Error> {
                $(let mut $service = None;)*
                for state in states {
                    match state { $(State::$Service(state) => $service = Some(state),)* }
                }
                Ok(Services {
                    $($service: $service.or_else(<$State as Service>::absent)
                        .ok_or(concat!("the state of service ", stringify!($service), " is missing"))?,)*
                })
            }
        }

        impl Services {
            pub(super) fn new(genesis: &Genesis) -> Self {
                Services { $($service: <$State as Service>::new(genesis),)* }
            }

            /// Applies all changes. The result is incomplete after an error.
            pub(super) fn apply(&mut self, changes: &[Change]) -> Result<(), ApplyError> {
                changes.iter().try_for_each(|change| match change {
                    $(Change::$Service(change) => self.$service.apply(change),)*
                })
            }

            /// Answers a query that concerns a single service.
            pub(crate) fn read(&self, query: Query) -> Result<Reading, Refusal> {
                let reading = None$(.or_else(|| self.$service.read(query.clone())))*;
                reading.unwrap_or(Err(Refusal::UnknownQuery { query }))
            }

            /// Returns what a subscriber lacks, except OSD maps, and records it in `wants` as sent.
            pub(crate) fn publish(&self, who: &EntityName, wants: &mut MonSubscribe) -> Vec<Publication> {
                [$(self.$service.publish(who, wants),)*].into_iter().flatten().collect()
            }

            pub(super) fn health(view: View<'_>, health: &mut Health) {
                $(<$State as Service>::health(view, health);)*
            }
        }

        impl Drafts {
            pub fn new(base: &ClusterState) -> Self {
                let last_client = base.last_client;
                Drafts { last_client, $($service: base.services.$service.draft(),)* }
            }

            /// Carries out a request. A rejected one has no effect.
            pub fn run(
                &mut self,
                request: &Request,
                base: &ClusterState,
                now: Timestamp,
                work: &mut usize,
            ) -> Result<Reply, Refusal> {
                let config = &self.config.clone();
                let done = match request {
                    Request::Session => {
                        self.last_client += 1;
                        Some(Ok(Reply::Session { client: self.last_client }))
                    }
                    $($(Request::$Request(command) => {
                        let draft = ServiceDraft::<$State> { next: &mut self.$service, base, config, now, work };
                        draft.attempt(|draft| Some(command.run(draft)))
                    })*)*
                    Request::Leader(command) => None$(.or_else(|| {
                        let draft = ServiceDraft::<$State> { next: &mut self.$service, base, config, now, work };
                        draft.attempt(|draft| <$State as Service>::lead(draft, command))
                    }))*,
                };
                done.unwrap_or(Err(Refusal::NotYours))
            }

            /// Returns what the drafts change.
            pub fn changes(mut self, base: &ClusterState, now: Timestamp) -> Vec<Change> {
                let (since, base) = (base.version() + 1, &base.services);
                let fenced = vms::fence::entries(&base.vms.ha, &self.vms.ha);
                self.osd.fence(fenced, now, since);
                self.osd.fence(super::iscsi::fences(&base.iscsi, &self.iscsi), now, since);
                self.osd.set_background(self.config.background());
                super::nodes::follow_rooms(&mut self.nodes.keys.policy, self.osd.stretch(), now);
                let changes = [$(base.$service.changes(self.$service, now).map(Change::$Service),)*];
                changes.into_iter().flatten().collect()
            }
        }

        impl Watch {
            /// Creates the data for a monitor that has just become leader.
            pub fn new(state: &ClusterState, now: Steady) -> Self {
                let mut watch = Watch::default();
                watch.observe(state, now);
                watch
            }

            /// Updates the data for a changed state. Must be called after each applied transaction, before
            /// any other method.
            pub fn observe(&mut self, state: &ClusterState, now: Steady) {
                $(self.$service.observe(state, now);)*
            }

            /// Returns the requests that are due. `digest` contains the mgr statistics unless they are
            /// outdated. Must be called when `next_ms` is reached and after each event. A request is repeated
            /// until the state shows its effect.
            pub fn tick(&mut self, state: &ClusterState, digest: Option<&Digest>, now: Steady) -> Due {
                let mut due = Due::default();
                $(self.$service.tick(state, digest, now, &mut due);)*
                due
            }
        }
    };
}

// Append new services at the end: the log and the stored state refer to them by their position.
services! {
    Osd(osd: osd::OsdState) runs [Osd, Pool, Pg, Cluster, Auth, Ceph];
    Mon(mon: MonMap) runs [Mon];
    Mgr(mgr: MgrMap) runs [];
    Config(config: Config) runs [Config];
    Nodes(nodes: cairn_mon_api::NodeMap) runs [Node];
    Tasks(tasks: cairn_mon_api::TaskMap) runs [Task];
    Vms(vms: cairn_mon_api::VmMap) runs [Vm];
    Notices(notices: cairn_mon_api::NoticeMap) runs [Notice];
    Schedules(schedules: cairn_mon_api::ScheduleMap) runs [Schedule];
    Users(users: cairn_mon_api::users::UserMap) runs [User];
    Activity(activity: cairn_mon_api::activity::ActivityLog) runs [Activity];
    Provider(provider: cairn_mon_api::provider::ProviderMap) runs [Provider];
    #[serde(with = "cairn_types::VariantSince::<4>")]
    Log(log: super::log::ClusterLog) runs [];
    #[serde(with = "cairn_types::VariantSince::<4>")]
    Iscsi(iscsi: cairn_mon_api::iscsi::IscsiMap) runs [Iscsi];
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::nodes::tests::cluster;

    /// Services that every cluster has had since its beginning.
    const FIRST: usize = 4;

    #[test]
    fn a_cluster_that_is_older_than_a_service_is_read() {
        let services = cluster().services;
        let states: Vec<State> = services.clone().into();
        for missing in 0..states.len() {
            let mut older = states.clone();
            older.remove(missing);
            let read = Services::try_from(older);
            assert_eq!(read.ok(), (missing >= FIRST).then(|| services.clone()), "service {missing}");
        }
    }
}
