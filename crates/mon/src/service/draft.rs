//! Construction of a transaction. The leader carries out requests on a copy of the state.

use super::limits::REJECTION_LEN_MAX;
use super::services::Drafts;
use super::{ClusterState, Refusal, Rejection, Transaction, references};
use cairn_mon_api::{Once, Reply, Request};
use cairn_types::Timestamp;
use cairn_wire::RequestId;

/// A transaction under construction. Each command is checked against the state left by the previous ones. A
/// rejected command has no effect. All accepted commands together form one epoch.
#[derive(Clone, Debug)]
pub struct Draft<'a> {
    base: &'a ClusterState,
    now: Timestamp,
    next: Drafts,
    work: usize,
    remember: Vec<(RequestId, Reply)>,
    rejected: Vec<(RequestId, Rejection)>,
}

impl<'a> Draft<'a> {
    /// Creates a draft based on the state `base`. `now` is the leader's wall-clock time.
    pub fn new(base: &'a ClusterState, now: Timestamp) -> Self {
        Draft { base, now, next: Drafts::new(base), work: 0, remember: Vec::new(), rejected: Vec::new() }
    }

    /// Returns the answer to a request that must not run, because it has or may have one already, in this draft or
    /// in the state.
    pub(crate) fn recall(&self, once: Once) -> Option<Result<Reply, Refusal>> {
        let remembered = &self.base.remembered;
        if let Some(reply) = remembered.find(once.id).or_else(|| find(&self.remember, once.id)) {
            return Some(Ok(reply.clone()));
        }
        if let Some(Rejection { code, why }) =
            remembered.rejection(once.id).or_else(|| find(&self.rejected, once.id))
        {
            return Some(Err(Refusal::OfService { code: *code, why: why.clone() }));
        }
        let oldest = remembered.floor();
        (once.born < oldest).then_some(Err(Refusal::TooOld { born: once.born, oldest }))
    }

    /// Notes the rejection of a request that [`Self::recall`] does not know.
    pub(crate) fn reject(&mut self, id: RequestId, refusal: &Refusal) {
        let why = clip_to(&refusal.to_string(), REJECTION_LEN_MAX);
        self.rejected.push((id, Rejection { code: refusal.code(), why }));
    }

    /// Applies a command that must take effect only once. If it was answered before, in this draft or in the
    /// state, returns the original answer.
    pub fn run_once(&mut self, once: Once, request: &Request) -> Result<Reply, Refusal> {
        if let Some(answer) = self.recall(once) {
            return answer;
        }
        if once.born > self.base.version {
            return Err(Refusal::BornInFuture { born: once.born, have: self.base.version });
        }
        let reply = self.run(request)?;
        self.remember.push((once.id, reply.clone()));
        Ok(reply)
    }

    /// Applies one command. A rejected command leaves the draft unchanged.
    pub fn run(&mut self, request: &Request) -> Result<Reply, Refusal> {
        let (base, now) = (self.base, self.now);
        let request = references::resolve(&self.next, request)?;
        let reply = self.next.run(&request, base, now, &mut self.work)?;
        self.work += references::follow(&mut self.next, &request, now);
        Ok(reply)
    }

    /// Number of map entries examined for the commands so far. Other events wait while a draft is built, so
    /// the caller limits this.
    pub fn work(&self) -> usize {
        self.work
    }

    /// Returns the transaction with all accepted commands, or `None` if they change nothing. A command with
    /// an id always counts as a change, because its id must be stored to detect late copies.
    pub fn finish(self) -> Option<Transaction> {
        Some(self.finish_anyway()).filter(|transaction| !transaction.is_empty())
    }

    /// Returns the transaction, even if it changes nothing but the version of the state. That voids whatever
    /// earlier leaders have proposed.
    pub fn finish_anyway(self) -> Transaction {
        let Draft { base, now: made, next, remember, rejected, .. } = self;
        let last_client = (next.last_client != base.last_client).then_some(next.last_client);
        let changes = next.changes(base, made);
        Transaction { version: base.version + 1, made, changes, last_client, remember, rejected }
    }
}

fn find<T>(answers: &[(RequestId, T)], id: RequestId) -> Option<&T> {
    answers.iter().find(|(answered, _)| *answered == id).map(|(_, answer)| answer)
}

/// Returns the start of an external string, for an error message.
pub(super) fn clip(text: &str) -> String {
    text.chars().take(64).collect()
}

/// Returns the start of a text, at most `len` bytes.
pub(super) fn clip_to(text: &str, len: usize) -> String {
    text[..text.floor_char_boundary(len)].to_owned()
}
