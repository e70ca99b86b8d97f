//! What operators do, and what happens to machines.

use super::world::{Machine, World, entity};
use crate::NodeError;
use crate::authority::env::Env;
use crate::authority::{client, key, recover, signers};
use cairn_conf::IdentityFiles;
use cairn_mon_api::{AuthCommand, NodeCommand, Request};
use cairn_net::JoinToken;
use std::time::Duration;

pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// Time between two events. An agent is due to ask the signers after it.
const STEP_MS: u64 = 301_000;

/// An event at one machine.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// Its agent does one round.
    Check,
    On,
    Off,
    /// Its clock is ahead by so many milliseconds, and all others are right.
    Clock(i64),
    /// So many days pass, in which no agent runs.
    Days(u64),
    /// From now on, so many messages in a hundred are lost.
    Loss(u64),
    /// A new machine joins with a string from this one.
    Invite,
    AddMonitor,
    AskForKey,
    /// It is removed, and runs on.
    Remove,
    /// It is gone for good, and removed.
    Destroy,
    /// `cairn auth replace-authority`.
    Replace,
    /// The same with `--finish`.
    Finish,
    /// `cairn auth recover` with a join token.
    Recover,
}

fn refused<T>(why: &str) -> Result<T, NodeError> {
    Err(NodeError::Rejected(why.to_owned()))
}

impl World {
    /// Fails only if a promise is broken. Commands may fail.
    pub async fn step(&mut self, n: u8, event: Event) -> Result<(), String> {
        self.network().time.0 += STEP_MS;
        self.elect();
        let outcome = self.carry_out(n, event).await.map_err(|error| error.to_string());
        self.trace.push(format!("n{n} {event:?}: {outcome:?}"));
        self.check_safety()
    }

    async fn carry_out(&mut self, n: u8, event: Event) -> Result<(), NodeError> {
        let machine = &self.machines[&n];
        let (host, layout) = (&machine.host, &machine.layout);
        match event {
            Event::On => self.switch(n, true).await,
            Event::Off => self.switch(n, false).await,
            Event::Clock(ms) => self.network().wrong_clock = Some((n, ms)),
            Event::Days(days) => self.network().time.0 += days * DAY_MS,
            Event::Loss(percent) => self.network().loss_percent = percent,
            Event::Remove => self.remove(n)?,
            Event::Destroy => {
                self.remove(n)?;
                self.machines.remove(&n);
            }
            _ if machine.keeper.is_none() => return refused("it is off"),
            Event::Check => self.check(n).await?,
            Event::Invite => self.join(&self.invite(n).await?).await?,
            Event::AddMonitor if machine.has_monitor() => return refused("it has one"),
            Event::AddMonitor => {
                let name = entity("mon", n);
                let credentials =
                    client::credentials(host, layout, &name).await.inspect_err(|_| self.revoke("mon", n))?;
                self.install_monitor(n, &credentials);
            }
            Event::AskForKey => client::fetch_key(host, layout, &machine.conf(), None).await?,
            Event::Replace => self.replace(n).await?,
            Event::Finish => self.finish(n).await?,
            Event::Recover => {
                let helper = self.members().find(|other| other.has_key() && other.host.n != n);
                let token = self.invite(helper.ok_or(NodeError::NoSigner)?.host.n).await?;
                recover::recover_from(host, layout, &machine.conf(), &token).await?;
            }
        }
        Ok(())
    }

    async fn invite(&self, n: u8) -> Result<JoinToken, NodeError> {
        let machine = &self.machines[&n];
        client::invitation(&machine.host, &machine.layout, &machine.conf(), Duration::from_millis(HOUR_MS))
            .await
    }

    async fn join(&mut self, token: &JoinToken) -> Result<(), NodeError> {
        self.last_machine += 1;
        let (n, names) = (self.last_machine, [entity("client", self.last_machine)]);
        let joined = client::join(&self.host(n), token, names[0].id(), &names)
            .await
            .inspect_err(|_| self.revoke("client", n))?;
        self.install(n, joined.authority, joined.monitors, joined.credentials[&names[0]].clone(), None).await;
        self.check(n).await
    }

    /// The entity need not exist.
    fn revoke(&self, kind: &str, n: u8) {
        let _ = self.network().monitors.run(&Request::Auth(AuthCommand::Revoke { name: entity(kind, n) }));
    }

    /// Like `cairn node rm`, it keeps the quorum and a running machine with the key.
    fn remove(&mut self, n: u8) -> Result<(), NodeError> {
        let quorum = self.network().monitors.quorum.clone();
        let left = quorum.iter().filter(|(other, _)| *other != n && self.machines[other].has_key()).count();
        if left < self.network().monitors.map.majority() || self.machines[&n].is_removed {
            return refused("it is needed, or removed already");
        }
        self.machines.get_mut(&n).unwrap().is_removed = true;
        self.revoke("client", n);
        let (name, monitors) = (format!("n{n}"), &mut self.network().monitors);
        monitors.map.mons.remove(&name);
        monitors
            .run(&Request::Node(NodeCommand::Remove { name: name.parse().unwrap() }))
            .map_err(NodeError::Rejected)
    }

    async fn replace(&self, n: u8) -> Result<(), NodeError> {
        let machine = &self.machines[&n];
        let ca = key::load(&machine.layout)?;
        if !ca.chain_pem().is_empty() {
            return refused("it is being replaced");
        }
        // Keys are random, but the seed has to decide which of two replacements prevails.
        let wins = self.network().rng.one_in(2);
        let trusted = self.machines.values().map(|other| key::trusted(&other.layout).unwrap());
        let rivals: Vec<String> = trusted.filter(|cas| key::succeeds(cas, ca.certificate_pem())).collect();
        let mut drawn = std::iter::repeat_with(|| ca.successor(machine.host.time()).unwrap());
        let new = drawn
            .find(|new| rivals.iter().all(|rival| (new.certificate_pem() > rival.as_str()) == wins))
            .unwrap();
        signers::publish_ca(&machine.host, &machine.layout, &machine.conf(), &new).await.map(drop)
    }

    /// Whether `--finish` is worth a try on this machine.
    pub fn may_finish(&self, machine: &Machine) -> bool {
        key::load(&machine.layout).is_ok_and(|ca| !ca.chain_pem().is_empty())
            && key::not_renewed(&machine.layout, self.network().monitors.state.osd_map()).unwrap().is_empty()
    }

    async fn finish(&mut self, n: u8) -> Result<(), NodeError> {
        let machine = &self.machines[&n];
        let (host, layout) = (&machine.host, &machine.layout);
        let ca = key::load(layout)?;
        if !signers::left_behind(host, layout, &machine.conf()).await?.is_empty() {
            return refused("it is too early");
        }
        let ca = ca.without_predecessors();
        signers::publish_ca(host, layout, &machine.conf(), &ca).await?;
        let is_old =
            |files: &IdentityFiles| !files.load().unwrap().is_issued_by(ca.certificate_pem()).unwrap();
        let missed = self.members().filter(|other| !other.has_key() && other.identities.iter().any(is_old));
        self.cut_off.extend(missed.map(|other| other.host.n).collect::<Vec<_>>());
        Ok(())
    }
}
