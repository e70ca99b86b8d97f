//! The clocks, and the messages between machines.

use super::monitors::{Monitors, SimSession};
use crate::NodeError;
use crate::authority::env::Env;
use crate::authority::issuer::Issuer;
use crate::authority::talk::{Who, outcome};
use crate::authority::{Certified, Request, key, own};
use cairn_conf::{Layout, NodeConf};
use cairn_core::kit::Rng;
use cairn_core::{Now, Steady};
use cairn_net::{Identity, Validity, pki};
use cairn_types::{IpAddrs, SocketAddrs, Timestamp};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::Notify;

type SimIssuer = Issuer<Host, SimSession>;

/// What all machines share.
pub struct Network {
    pub rng: Rng,
    /// The true time.
    pub time: Timestamp,
    /// A machine, and by how many milliseconds its clock is ahead.
    pub wrong_clock: Option<(u8, i64)>,
    pub loss_percent: u64,
    pub issuers: BTreeMap<IpAddr, Weak<SimIssuer>>,
    pub monitors: Monitors,
}

impl Network {
    pub fn clock(&self, machine: u8) -> Timestamp {
        let ahead = self.wrong_clock.filter(|(wrong, _)| *wrong == machine).map_or(0, |(_, ms)| ms);
        Timestamp(self.time.0.saturating_add_signed(ahead))
    }

    pub fn loses(&mut self) -> bool {
        self.rng.percent(self.loss_percent)
    }
}

/// The network as machine `n` sees it.
#[derive(Clone)]
pub struct Host {
    pub n: u8,
    pub network: Arc<Mutex<Network>>,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.n)
    }
}

pub fn address(n: u8) -> IpAddrs {
    IpAddr::from([127, 0, 0, n]).into()
}

impl Host {
    pub fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }

    /// Checks certificates as the TLS handshake does, each side by its own clock.
    async fn converse(
        &self,
        addr: SocketAddr,
        who: Who<'_>,
        request: &Request,
    ) -> Result<Certified, NodeError> {
        let silent = || NodeError::Unreachable { addr, source: io::ErrorKind::TimedOut.into() };
        let is_lost = || addr.ip() != address(self.n).first && self.network().loses();
        let issuer = self.network().issuers.get(&addr.ip()).and_then(Weak::upgrade);
        let issuer =
            issuer.filter(|issuer| issuer.node.authority.first == addr && !is_lost()).ok_or_else(silent)?;
        let ca = key::load(&issuer.layout).map_err(|_| silent())?;
        let shown = ca.issue(&pki::authority_name(), Validity::from_now(issuer.env.time())).unwrap();
        let trusting = |cas| Identity::from_pem(cas, &shown.cert_pem, &shown.key_pem).unwrap();
        let server = trusting(ca.certificate_pem());
        let client = match who {
            Who::Invited(known) if known != ca.fingerprint() => return Err(NodeError::OtherCluster { addr }),
            Who::Invited(_) => server.clone(),
            Who::Stranger(cas) => trusting(key::each_ca(cas).next().unwrap()),
            Who::Member(identity) => identity.clone(),
        };
        client
            .verify(&server, self.time())
            .map_err(|why| NodeError::Handshake { addr, source: why.into() })?;
        let member =
            matches!(who, Who::Member(_)).then(|| server.verify(&client, issuer.env.time())).transpose();
        let member = member.map_err(|why| NodeError::Broken { addr, source: io::Error::other(why) })?;
        let reply = issuer.reply(&ca, request, member.as_ref()).await;
        if is_lost() { Err(silent()) } else { outcome(reply, addr) }
    }
}

impl Env for Host {
    type Monitors = SimSession;
    type Listener = Arc<SimIssuer>;

    fn now(&self) -> Now {
        let network = self.network();
        Now { steady: Steady(network.time.0 * 1_000), wall: network.clock(self.n) }
    }

    async fn sleep(&self, length: Duration) {
        self.network().time.0 += length.as_millis() as u64;
    }

    async fn ask(
        &self,
        signer: Vec<SocketAddr>,
        who: Who<'_>,
        request: &Request,
    ) -> Result<Certified, NodeError> {
        self.converse(signer[0], who, request).await
    }

    async fn monitors(&self, layout: &Layout) -> Result<SimSession, NodeError> {
        Ok(SimSession { host: self.clone(), layout: layout.clone(), identity: own::identity(self, layout)? })
    }

    async fn listen(
        &self,
        layout: &Layout,
        entities: SimSession,
        wake: Arc<Notify>,
    ) -> Result<Option<(SocketAddrs, Arc<SimIssuer>)>, NodeError> {
        let node = NodeConf::load(layout)?.unwrap();
        let Some(at) = key::address(layout, &node) else { return Ok(None) };
        let issuer = Arc::new(Issuer { env: self.clone(), entities, layout: layout.clone(), node, wake });
        self.network().issuers.insert(at.ip(), Arc::downgrade(&issuer));
        Ok(Some((at, issuer)))
    }
}
