//! What the portals of a gateway know of targets and their owners.

use super::owned::Owned;
use cairn_core::Steady;
use cairn_gateway::iscsi::{LoggedIn, Routes, USED_FOR};
use cairn_iscsi::Credentials;
use cairn_iscsi::login::{Agreed, Directory, Route};
use cairn_mon_api::iscsi::{Beacon, IscsiMap, Refusal, Target};
use cairn_net::clock;
use cairn_types::HostName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;

/// Least time between two refusals in the log. Anybody can cause them.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    map: IscsiMap,
    /// The targets that take logins here.
    served: BTreeMap<String, mpsc::Sender<LoggedIn>>,
    redirected: BTreeSet<String>,
    /// An initiator with a wrong secret still shows that the owner of its target can be reached.
    reached_until: BTreeMap<String, Steady>,
    refusal: Option<Refusal>,
    log_at: Steady,
}

impl State {
    fn find(&self, iqn: &str) -> Option<(&String, &Target)> {
        self.map.targets.iter().find(|(_, target)| target.iqn == iqn)
    }
}

pub struct Shared {
    pub name: HostName,
    state: Mutex<State>,
}

impl Shared {
    pub fn new(name: HostName) -> Shared {
        Shared { name, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn publish(&self, map: &IscsiMap, owned: &BTreeMap<String, Owned>) {
        let serving =
            owned.iter().filter(|(name, it)| map.targets.get(*name).is_some_and(|target| it.serves(target)));
        let mut state = self.state();
        (state.map, state.served) =
            (map.clone(), serving.map(|(name, it)| (name.clone(), it.logins.clone())).collect());
    }

    /// Adds what the portals have seen since the last beacon.
    pub fn complete(&self, beacon: &mut Beacon) {
        let (mut state, now) = (self.state(), clock::now().steady);
        state.reached_until.retain(|_, until| now < *until);
        for (name, served) in &mut beacon.targets {
            served.is_used |= state.reached_until.contains_key(name);
        }
        (beacon.redirected, beacon.refusal) = (std::mem::take(&mut state.redirected), state.refusal.clone());
    }
}

#[derive(Clone)]
pub struct Portal {
    pub shared: Arc<Shared>,
    pub address: SocketAddr,
}

/// The number of leading bits that two addresses share.
fn common_bits(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => 1 + (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => 1 + (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => 0,
    }
}

impl Directory for Portal {
    fn credentials(&self, initiator: &str) -> Option<Credentials> {
        let secrets = self.shared.state().map.initiators.get(initiator)?.clone();
        Some(Credentials { secret: secrets.initiator.0, target_secret: secrets.target.0 })
    }

    fn route(&self, initiator: &str, iqn: &str) -> Route {
        let state = self.shared.state();
        let Some((name, target)) = state.find(iqn).filter(|(_, it)| it.initiators.contains(initiator)) else {
            return Route::NotFound;
        };
        if state.served.contains_key(name) {
            return Route::Here;
        }
        let ownership = &target.ownership;
        let is_settled = ownership.session.is_some() && ownership.next.is_none();
        let owner = ownership.owner.as_ref().filter(|owner| is_settled && **owner != self.shared.name);
        let portals = owner.and_then(|owner| state.map.portals.get(owner)).into_iter().flatten();
        // A path stays in its network.
        let nearest = portals.max_by_key(|portal| common_bits(portal.ip(), self.address.ip()));
        nearest.map_or(Route::Unavailable, |portal| Route::There(*portal))
    }

    fn targets(&self, initiator: &str) -> Vec<String> {
        let state = self.shared.state();
        let own = state.map.targets.values().filter(|target| target.initiators.contains(initiator));
        own.map(|target| target.iqn.clone()).collect()
    }

    fn portals(&self) -> Vec<SocketAddr> {
        self.shared.state().map.portals.values().flatten().copied().collect()
    }
}

impl Routes for Portal {
    fn hand_over(&self, session: LoggedIn) {
        let state = self.shared.state();
        let name = session.agreed.target.as_ref().and_then(|iqn| state.find(iqn));
        // Otherwise the connection ends, and the initiator logs in again.
        if let Some(logins) = name.and_then(|(name, _)| state.served.get(name)) {
            _ = logins.try_send(session);
        }
    }

    fn note_redirect(&self, iqn: &str) {
        let mut state = self.shared.state();
        let name = state.find(iqn).map(|(name, _)| name.clone());
        state.redirected.extend(name);
    }

    fn note_refusal(&self, Agreed { initiator, target, .. }: &Agreed, from: IpAddr, why: &str) {
        let (mut state, now) = (self.shared.state(), clock::now());
        if let Some((name, _)) = target.as_ref().and_then(|iqn| state.find(iqn)) {
            let name = name.clone();
            state.reached_until.insert(name, now.steady + USED_FOR);
        }
        if now.steady >= state.log_at {
            state.log_at = now.steady + LOG_INTERVAL;
            tracing::warn!(?initiator, %from, "refuses an iSCSI login: {why}");
        }
        let initiator = initiator.escape_default().take(256).collect();
        state.refusal = Some(Refusal { at: now.wall, initiator, from, why: why.to_owned() });
    }
}
