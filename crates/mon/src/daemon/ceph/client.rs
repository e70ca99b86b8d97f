//! One authenticated client. Its messages are answered one after another. Wherever a function returns `None`, the
//! connection ends; the client then repeats its questions, perhaps at another monitor.

use super::{Job, Shared, View};
use crate::ceph::{Facts, Plan, Stop, Subscription, conclude, plan};
use crate::daemon::access;
use cairn_ceph::handshake::Peer;
use cairn_ceph::monitor::{self as reply, Ask};
use cairn_ceph::{Client, Message, maps};
use cairn_mon_api::ceph::Key;
use cairn_mon_api::timing::SESSION_BEACON_MS;
use cairn_mon_api::{Answer, Call, DaemonNews, Once, Reply, Request};
use cairn_msgr::{Inbound, Outbound};
use cairn_net::random_bytes;
use cairn_types::Rights;
use cairn_wire::{ErrorCode, RequestId};
use std::sync::Arc;
use std::time::Duration;

/// Clients send a keepalive every 10 s. For so long after one they count as alive.
const ALIVE: Duration = Duration::from_secs(15);
const SILENT_MAX: Duration = Duration::from_secs(300);

pub struct Connection {
    shared: Arc<Shared>,
    peer: Peer,
    /// The secret behind the client's tickets.
    secret: Key,
    outbound: Outbound,
    subscription: Subscription,
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>, peer: Peer, secret: Key, outbound: Outbound) -> Connection {
        Connection { shared, peer, secret, outbound, subscription: Subscription::default() }
    }

    pub async fn serve(mut self, mut inbound: Inbound) -> Option<()> {
        let mut state = self.shared.state.clone();
        let mut beacons = tokio::time::interval(Duration::from_millis(SESSION_BEACON_MS));
        while inbound.silent_for() < SILENT_MAX {
            tokio::select! {
                message = inbound.next() => self.take(&message?).await?,
                changed = state.changed() => changed.ok()?,
                _ = beacons.tick() => if inbound.silent_for() < ALIVE {
                    self.shared.jobs.send(Job::News(DaemonNews::SessionBeacon(self.peer.client.session))).await.ok()?;
                },
            }
            self.publish()?;
            tokio::time::timeout(SILENT_MAX, self.outbound.room()).await.ok()?;
        }
        None
    }

    /// The client's rights, unless its key or its tickets are void.
    fn rights<'a>(&self, view: &'a View) -> Option<&'a Rights> {
        let (Client { name, key, .. }, osd) = (&self.peer.client, &view.services.osd);
        osd.maps.current().rights(name, key).filter(|_| osd.ticket_secret() == Some(self.secret))
    }

    /// Sends the maps that the client lacks, and returns the state that they are from.
    fn publish(&mut self) -> Option<Arc<View>> {
        let view = self.shared.view()?;
        self.rights(&view)?;
        let due = self.subscription.due(&view.services, &mut self.shared.history.lock());
        due.into_iter().for_each(|message| self.outbound.send(message));
        Some(view)
    }

    async fn take(&mut self, message: &Message) -> Option<()> {
        let view = self.publish()?;
        let answer = match Ask::decode(message).ok()? {
            Ask::MonMap => Some(maps::mon_map(&view.services.mon)),
            Ask::Subscribe(wants) => {
                // A program that starts after a pool was created must find it in its first map.
                self.shared.newest_view().await?;
                wants.iter().for_each(|(what, start)| self.subscription.add(what, *start));
                None
            }
            Ask::Tickets(services) => {
                Some(reply::tickets(&view.grant(&self.peer.client)?, services, &self.peer.session_key))
            }
            Ask::Authenticate => return None,
            Ask::Other => reply::refuse_command(message),
            ask => Some(self.answer(message, &ask).await?),
        };
        self.publish()?;
        answer.into_iter().for_each(|answer| self.outbound.send(answer));
        Some(())
    }

    async fn answer(&self, message: &Message, ask: &Ask) -> Option<Message> {
        let (mut view, mut figures, mut is_prepared) = (self.shared.newest_view().await?, None, false);
        let entropy = (random_bytes(), Key(random_bytes()));
        let outcome = loop {
            let (services, rights) = (&view.services, self.rights(&view)?);
            let facts = Facts { services, peer: &self.peer, rights, figures: figures.as_deref(), entropy };
            match plan(facts, message.tid, ask) {
                Ok(Plan::Prepare(_)) if is_prepared => {
                    break Err((ErrorCode::AGAIN, "another request has undone this one".to_owned()));
                }
                Ok(Plan::Prepare(requests)) => match self.change(&view, message, requests).await? {
                    // Another client may have asked for the same.
                    Ok(_) | Err((ErrorCode::EXIST, _)) => {
                        (view, is_prepared) = (self.shared.newest_view().await?, true)
                    }
                    refused => break refused,
                },
                Ok(Plan::Send(answer)) => return Some(answer),
                Ok(Plan::Change(requests)) => break self.change(&view, message, requests).await?,
                Err(Stop::Refused(code, why)) => break Err((code, why)),
                Err(Stop::NeedsFigures) => figures = Some(self.shared.figures(view.clone()).await?),
            }
        };
        Some(conclude(self.shared.view()?.services.osd.maps.current(), message.tid, ask, outcome))
    }

    async fn change(
        &self,
        view: &View,
        message: &Message,
        requests: Vec<Request>,
    ) -> Option<Result<Reply, (ErrorCode, String)>> {
        let (map, rights, client) = (view.services.osd.maps.current(), self.rights(view)?, &self.peer.client);
        let mut last = Reply::Done;
        // Clients number each kind of message by itself, and keep the number when they repeat one.
        for (request, incarnation) in requests.into_iter().zip(u32::from(message.kind) << 16..) {
            let id = RequestId { client: client.session.0, incarnation, tid: message.tid };
            let mut call = Call::Change { once: Some(Once { id, born: view.version }), request };
            access::narrow(map, rights, &mut call);
            access::name_namespace(&view.services.osd, &client.name, rights, &mut call);
            if let Err(denied) = access::call(map, &client.name, rights, &call) {
                return Some(Err((ErrorCode::ACCES, denied.to_string())));
            }
            match self.shared.call(call).await? {
                Answer::Done { reply, version } => (last, _) = (reply, self.shared.view_from(version).await?),
                Answer::Refused { code, why } => return Some(Err((code, why))),
                Answer::Read(_) | Answer::TimedOut | Answer::Busy => return None,
            }
        }
        Some(Ok(last))
    }
}
