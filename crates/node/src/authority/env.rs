//! The clock and the network of a machine. The protocol reaches both only through [`Env`], so that it can be simulated.

use super::entities::{OfMonitors, Session};
use super::server::Authority;
use super::talk::{self, Who};
use super::{Certified, Request};
use crate::NodeError;
use cairn_conf::Layout;
use cairn_core::Now;
use cairn_types::SocketAddrs;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub(crate) trait Env: Clone + Send + Sync + 'static {
    type Monitors: Session;
    /// The machine signs until this is dropped.
    type Listener: Debug;

    fn now(&self) -> Now;

    fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.now().wall.0)
    }

    fn sleep(&self, length: Duration) -> impl Future<Output = ()> + Send;

    /// Has one conversation with one signer.
    fn ask(
        &self,
        signer: Vec<SocketAddr>,
        who: Who<'_>,
        request: &Request,
    ) -> impl Future<Output = Result<Certified, NodeError>> + Send;

    async fn monitors(&self, layout: &Layout) -> Result<Self::Monitors, NodeError>;

    /// Begins to answer other machines, and returns where; `None` without the CA key.
    async fn listen(
        &self,
        layout: &Layout,
        monitors: Self::Monitors,
        wake: Arc<Notify>,
    ) -> Result<Option<(SocketAddrs, Self::Listener)>, NodeError>;
}

/// The real ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct System;

impl Env for System {
    type Monitors = OfMonitors;
    type Listener = JoinSet<()>;

    fn now(&self) -> Now {
        cairn_net::clock::now()
    }

    async fn sleep(&self, length: Duration) {
        tokio::time::sleep(length).await;
    }

    async fn ask(
        &self,
        signer: Vec<SocketAddr>,
        who: Who<'_>,
        request: &Request,
    ) -> Result<Certified, NodeError> {
        talk::ask(signer, who, request).await
    }

    async fn monitors(&self, layout: &Layout) -> Result<OfMonitors, NodeError> {
        OfMonitors::open(layout).await
    }

    async fn listen(
        &self,
        layout: &Layout,
        monitors: OfMonitors,
        wake: Arc<Notify>,
    ) -> Result<Option<(SocketAddrs, JoinSet<()>)>, NodeError> {
        let Some(authority) = Authority::bind(layout, monitors, wake).await? else { return Ok(None) };
        let (at, mut task) = (authority.address(), JoinSet::new());
        task.spawn(authority.serve());
        Ok(Some((at, task)))
    }
}
