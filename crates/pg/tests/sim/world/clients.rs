//! Clients: their requests, resends and answers.

use super::{Ev, MS, OPERATOR, Request, World};
use crate::checker::{Action, Operation};
use bytes::Bytes;
use cairn_pg::*;
use cairn_types::Epoch;
use std::collections::BTreeSet;

impl World {
    pub fn start_clients(&mut self) {
        for client in 0..self.clients.len() {
            self.after(client as u64 * MS, Ev::NewRequest(client));
        }
    }

    pub(super) fn new_request(&mut self, client: usize) {
        if self.now >= self.quiet_from {
            return;
        }
        let object = self.rng.below(self.keys.len() as u64) as usize;
        if self.clients[client].open < 3 && self.history[object].len() < 100 {
            let value = self.requests.len() as u64 + 1;
            if self.rng.one_in(12) {
                self.snap += 1;
            }
            let action = match if client == 0 { 0 } else { self.rng.below(10) } {
                0 if self.snap > 0 => Action::ReadSnap,
                0..=3 => Action::Read,
                4..=6 => Action::Append(value),
                7 | 8 => Action::Set(value),
                _ => Action::Delete,
            };
            self.request(client, object, action);
        }
        let delay = self.rng.between(5, 120) * MS;
        self.after(delay, Ev::NewRequest(client));
    }

    /// Sends a request of a client. Returns its number.
    pub fn request(&mut self, client: usize, object: usize, action: Action) -> u64 {
        let id = self.requests.len() as u64 + 1;
        let at = self.history[object].len();
        let snap = match action {
            Action::ReadSnap => self.rng.between(1, self.snap),
            _ => self.snap,
        };
        self.history[object].push(Operation { action, snap, invoked: self.now, answered: None });
        let request = Request { client, object, at, action, snap, attempt: 0, first_sent: None, done: false };
        self.requests.insert(id, request);
        self.clients[client].open += 1;
        self.after(0, Ev::Send { request: id, attempt: 0 });
        id
    }

    pub fn answer(&self, request: u64) -> Option<Bytes> {
        let request = &self.requests[&request];
        self.history[request.object][request.at].answered.as_ref().map(|(_, bytes)| bytes.clone())
    }

    /// Cuts a client off from all OSDs, or reconnects it.
    pub fn cut_client(&mut self, client: usize, is_cut: bool) {
        self.clients[client].is_cut = is_cut;
    }

    /// Lets the client of a request give up: it does not resend and ignores the answer.
    pub fn give_up(&mut self, request: u64) {
        let request = self.requests.get_mut(&request).expect("a request");
        if !std::mem::replace(&mut request.done, true) {
            self.clients[request.client].open -= 1;
        }
    }

    /// Lets an operator give up all unfound objects, once.
    pub fn give_up_unfound(&mut self) {
        let map = self.authority.latest().clone();
        let first = map.primary.expect("a primary");
        let pg = self.nodes[&first].pg.as_ref().expect("a copy");
        let objects: BTreeSet<ObjectKey> = pg.unfound(None).map(|(object, _)| object.clone()).collect();
        let object = objects.first().expect("an unfound object").clone();
        for key in &objects {
            let at = self.keys.iter().position(|other| other == key).expect("a known object");
            self.given_up.push((at, self.history[at].len()));
            let action = Action::Delete;
            self.history[at].push(Operation { action, snap: self.snap, invoked: self.now, answered: None });
        }
        let op = ClientOp {
            id: OpId(OPERATOR),
            epoch: map.epoch,
            request: RequestId { client: u64::MAX, incarnation: 0, tid: 1 },
            answered_below: 0,
            age_ms: 0,
            object,
            kind: OpKind::ReadWrite,
            reach: None,
        };
        self.drive(first, Event::DeleteUnfound { op, objects, result: Bytes::from_static(b"ok") });
    }

    pub(super) fn gave_up(&mut self, reply: &Reply) {
        let Reply::Done(result) = reply else { return };
        let result = Bytes::from(result.clone());
        for (object, at) in &self.given_up {
            self.history[*object][*at].answered = Some((self.now, result.clone()));
        }
        self.count("give up");
    }

    /// Returns whether every copy has deleted the objects that were given up.
    pub fn has_given_up(&self) -> bool {
        self.faults.contains_key("give up")
    }

    pub(super) fn send_request(&mut self, id: u64, attempt: u32) {
        let Some(request) = self.requests.get_mut(&id).filter(|r| !r.done && r.attempt == attempt) else {
            return;
        };
        request.attempt += 1;
        let (client, object, action, attempt) =
            (request.client, request.object, request.action, request.attempt);
        // The client resends the request after this time, even if the first one still waits.
        let patience = self.rng.between(100, 350) * MS;
        self.after(patience, Ev::Send { request: id, attempt });
        if self.clients[client].is_cut {
            return;
        }
        let epoch = self.clients[client].map_epoch;
        let Some(primary) = self.authority.map(epoch).primary else { return };
        // Every other read tries a replica first.
        let acting = &self.authority.map(epoch).acting;
        let is_local = self.spoils
            && matches!(action, Action::Read | Action::ReadSnap)
            && attempt == 1
            && id.is_multiple_of(2);
        let to = if is_local { acting[id as usize / 2 % acting.len()] } else { primary };
        let now = self.now;
        let is_open = |request: &Request| request.client == client && !request.done;
        let open =
            self.requests.iter().filter(|(_, request)| is_open(request) && request.first_sent.is_some());
        let answered_below = open.map(|(tid, _)| *tid).next().unwrap_or(id).min(id);
        let Some(request) = self.requests.get_mut(&id) else { return };
        let age_ms = request.first_sent.map_or(0, |at| ((now - at) / MS).max(1));
        request.first_sent.get_or_insert(now);
        self.next_op += 1;
        let op = ClientOp {
            id: OpId(id << 32 | self.next_op & 0xffff_ffff),
            epoch: Epoch(epoch),
            request: RequestId { client: client as u64, incarnation: 0, tid: id },
            answered_below,
            age_ms,
            object: self.keys[object].clone(),
            kind: match action {
                Action::Read | Action::ReadSnap => OpKind::Read,
                Action::Set(_) => OpKind::Write,
                Action::Append(_) => OpKind::ReadWrite,
                Action::Delete => OpKind::Removal,
            },
            reach: None,
        };
        let life = self.nodes[&to].life;
        let twice = if self.rng.one_in(15) { 2 } else { 1 };
        for copy in 0..twice {
            self.next_op += copy;
            let op = ClientOp { id: OpId(id << 32 | self.next_op & 0xffff_ffff), ..op.clone() };
            let delay = self.rng.between(50, 3 * MS);
            self.after(delay, Ev::OpToOsd { to, life, op });
        }
    }

    pub(super) fn on_reply(&mut self, id: u64, reply: Reply) {
        let now = self.now;
        let Some(request) = self.requests.get_mut(&id).filter(|request| !request.done) else { return };
        if self.clients[request.client].is_cut {
            return;
        }
        match reply {
            // The request may or may not have been carried out, as if its client had given up.
            Reply::Forgotten => {
                self.count("forgotten");
                self.give_up(id);
            }
            Reply::Lost => panic!("a group counts as lost, although a disk has its data"),
            Reply::Done(bytes) => {
                let bytes = Bytes::from(bytes);
                request.done = true;
                let (client, object, at) = (request.client, request.object, request.at);
                self.clients[client].open -= 1;
                self.history[object][at].answered = Some((now, bytes));
            }
            Reply::Again(_) | Reply::NotPrimary(_) | Reply::Busy | Reply::Unfound => {
                let attempt = request.attempt;
                let delay = self.rng.between(5, 60) * MS;
                self.after(delay, Ev::Send { request: id, attempt });
            }
        }
    }
}
