//! Asks the clients of an image who they are. A watch alone shows neither that nor whether its client is alive.

use super::lock::{LockPolicy, watchers};
use super::names::header_object;
use super::notice::Notice;
use super::{ImageError, Opener, id_of, openers};
use crate::io::{Notified, ObjectIo, OpError};
use bytes::Bytes;
use std::time::Duration;

/// Time for a client to say who it is.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The start of a native client's reply, by its policy. The description of its process follows.
const KEEPS: &[u8] = b"cairn keeps ";
const HANDS_OVER: &[u8] = b"cairn hands over ";
/// Most characters of a description.
const PROCESS_LEN_MAX: usize = 200;

/// What a client of an image is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UserKind {
    /// A native client that only reads.
    Reader,
    /// A native client that may write.
    Native {
        /// What it does when another client wants the lock.
        policy: LockPolicy,
        /// Its role, process and machine, in words. May be empty.
        process: String,
    },
    /// A client that may write, and does not say who it is: librbd, Linux, or cairn before 0.4.0.
    Foreign,
    /// A client that may write, and does not answer. If it is dead, its watch ends within 30 s.
    Silent,
}

/// Returns the [`openers`] of an image with what they are. Takes the right to write the pool.
///
/// # Errors
/// If the image does not exist, or an operation fails.
pub async fn users(io: &impl ObjectIo, name: &str) -> Result<Vec<(Opener, UserKind)>, ImageError> {
    let all = openers(io, name).await?;
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let header = header_object(&id_of(io, name).await?);
    let (replies, writers) = (ask(io, &header).await?, watchers(io, &header).await?);
    let readers = watchers(io, &super::names::id_object(name)).await?;
    let with_kind = |opener: Opener| {
        if writers.iter().any(|watcher| watcher.client == opener.client) {
            let kind = kind_of(&replies, opener.client);
            return Some((opener, kind));
        }
        // Otherwise it has closed the image meanwhile.
        readers.iter().any(|watcher| watcher.client == opener.client).then_some((opener, UserKind::Reader))
    };
    Ok(all.into_iter().filter_map(with_kind).collect())
}

pub(super) async fn ask(io: &impl ObjectIo, header: &str) -> Result<Notified, OpError> {
    io.notify(header, Notice::Who.encode(io.client_id()), TIMEOUT).await
}

pub(super) fn reply(policy: LockPolicy, process: &str) -> Bytes {
    [if policy == LockPolicy::Keep { KEEPS } else { HANDS_OVER }, process.as_bytes()].concat().into()
}

pub(super) fn kind_of(replies: &Notified, client: u64) -> UserKind {
    let own = || replies.acknowledged.iter().filter(move |answer| answer.client == client);
    // A client may have the image open twice, so the stricter policy comes first.
    for (start, policy) in [(KEEPS, LockPolicy::Keep), (HANDS_OVER, LockPolicy::HandOver)] {
        if let Some(rest) = own().find_map(|answer| answer.reply.strip_prefix(start)) {
            let text = String::from_utf8_lossy(rest);
            let process = text.chars().filter(|it| !it.is_control()).take(PROCESS_LEN_MAX).collect();
            return UserKind::Native { policy, process };
        }
    }
    if own().next().is_some() { UserKind::Foreign } else { UserKind::Silent }
}
