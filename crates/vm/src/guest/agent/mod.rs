//! Asks the guest agent for addresses, and has it freeze file systems for a limited time.

pub mod channel;
#[cfg(test)]
mod tests;

use cairn_ha::Line;
use cairn_mon_api::hardware::{Link, Mac, Net};
use cairn_mon_api::load::AgentReport;
use channel::Channel;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// File systems are thawed after this time, because whoever froze them may be gone.
const FROZEN_MAX: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(10);
/// A freeze first writes all dirty pages, and a thaw the superblocks.
const FREEZE_PATIENCE: Duration = Duration::from_secs(30);
/// Polls without an answer after which the last one is outdated.
const MISSED_MAX: u8 = 3;

/// What the agent has said last.
#[derive(Clone, PartialEq, Debug)]
pub struct AgentReply {
    pub report: AgentReport,
    /// Bytes received and sent through user-mode networks, which QEMU does not count.
    pub traffic: [u64; 2],
}

pub struct Agent<S> {
    channel: Channel<S>,
    /// The freeze in progress, and its end.
    freeze: Option<(u64, Instant)>,
    missed: u8,
    pub said: Option<AgentReply>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Agent<S> {
    pub fn new(stream: S) -> Self {
        Agent { channel: Channel::new(stream), freeze: None, missed: 0, said: None }
    }

    /// Updates [`Agent::said`]. Also thaws what nobody holds: after the time limit, a late freeze or a migration.
    pub async fn poll(&mut self, nets: &[Net], now: Instant) {
        self.freeze.take_if(|(_, until)| now >= *until);
        if self.freeze.is_some() {
            return;
        }
        if self.is_frozen().await == Ok(true) {
            let thawed = self.channel.call("guest-fsfreeze-thaw", PATIENCE).await.map(drop);
            tracing::info!(?thawed, "thaws file systems that were left frozen");
        }
        let Ok(interfaces) = self.channel.call("guest-network-get-interfaces", PATIENCE).await else {
            self.missed = self.missed.saturating_add(1);
            self.said.take_if(|_| self.missed >= MISSED_MAX);
            return;
        };
        let mut os = self.said.take().and_then(|said| said.report.os);
        if os.is_none() {
            let info = self.channel.call("guest-get-osinfo", PATIENCE).await.unwrap_or_default();
            os = info["pretty-name"].as_str().map(Line::new);
        }
        let cards: Vec<Mac> = nets.iter().map(|net| net.mac).collect();
        let user: Vec<Mac> =
            nets.iter().filter(|net| matches!(net.link, Link::User { .. })).map(|net| net.mac).collect();
        let report = AgentReport { os, addresses: channel::addresses(&interfaces, &cards) };
        (self.said, self.missed) =
            (Some(AgentReply { report, traffic: channel::traffic(&interfaces, &user) }), 0);
    }

    async fn is_frozen(&mut self) -> Result<bool, String> {
        Ok(self.channel.call("guest-fsfreeze-status", PATIENCE).await? == "frozen")
    }

    pub async fn freeze(&mut self, id: u64) -> Result<(), String> {
        match self.freeze {
            Some((held, _)) if held == id => return Ok(()),
            Some(_) => return Err("its file systems are frozen for another snapshot".into()),
            None => {}
        }
        // An agent that hangs should not cost the long wait.
        self.is_frozen().await?;
        if self.channel.call("guest-fsfreeze-freeze", FREEZE_PATIENCE).await?.as_u64().unwrap_or(0) == 0 {
            return Err("the guest has no file system that can be frozen".into());
        }
        self.freeze = Some((id, Instant::now() + FROZEN_MAX));
        Ok(())
    }

    /// Succeeds only if they were frozen all the time.
    pub async fn thaw(&mut self, id: u64) -> Result<(), String> {
        if self.freeze.take_if(|(held, _)| *held == id).is_none() || !self.is_frozen().await? {
            return Err(
                "its file systems were thawed early: by the time limit, a restart or a migration".into()
            );
        }
        self.channel.call("guest-fsfreeze-thaw", FREEZE_PATIENCE).await.map(drop)
    }
}
