//! A client of QEMU's control socket.
//!
//! The protocol is described at <https://www.qemu.org/docs/master/interop/qmp-spec.html>. Values are not
//! typed: each version of QEMU adds members, events and commands, and none of them may end the connection.

use crate::lines::Lines;
use cairn_sandbox::descriptor;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};

/// Maximum length of a message in bytes. The longest are lists of devices.
const MESSAGE_LEN_MAX: usize = 4 << 20;
/// Events that wait to be received. QEMU limits how often it reports what a guest can cause.
const EVENTS_MAX: usize = 1024;

/// An event, such as `SHUTDOWN`.
#[derive(Clone, PartialEq, Debug)]
pub struct Event {
    pub name: String,
    /// Its members.
    pub data: Value,
}

/// Error of a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QmpError {
    /// QEMU rejected the command.
    #[error("QEMU rejected {command}: {why}")]
    Rejected {
        command: String,
        /// The reason by QEMU.
        why: String,
    },
    /// QEMU has ended.
    #[error("QEMU has ended")]
    Ended,
}

#[derive(Deserialize)]
struct Message {
    event: Option<String>,
    #[serde(default)]
    data: Value,
    id: Option<u64>,
    #[serde(default, rename = "return")]
    returned: Value,
    error: Option<Failure>,
}

#[derive(Deserialize)]
struct Failure {
    desc: String,
}

/// The commands without an answer; `None` when QEMU has ended.
type Waiting = Arc<Mutex<Option<HashMap<u64, oneshot::Sender<Result<Value, String>>>>>>;

/// A connection to QEMU. Commands may be sent at the same time.
#[derive(Debug)]
pub struct Qmp {
    write: tokio::sync::Mutex<OwnedWriteHalf>,
    waiting: Waiting,
    next: AtomicU64,
}

impl Qmp {
    /// Connects to the socket of QEMU. The channel of events closes when QEMU has ended.
    pub async fn connect(socket: &Path) -> io::Result<(Self, mpsc::Receiver<Event>)> {
        let (read, write) = UnixStream::connect(socket).await?.into_split();
        let mut lines = Lines::new(read, MESSAGE_LEN_MAX);
        // The greeting.
        lines.next::<Value>().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let waiting = Waiting::new(Some(HashMap::new()).into());
        let (events, received) = mpsc::channel(EVENTS_MAX);
        tokio::spawn(receive(lines, waiting.clone(), events));
        let qmp = Qmp { write: write.into(), waiting, next: AtomicU64::new(0) };
        let enable = json!({"enable": ["oob"]});
        qmp.execute("qmp_capabilities", enable).await.map_err(io::Error::other)?;
        Ok((qmp, received))
    }

    /// Executes a command. QEMU does not answer while it waits for a disk: the caller needs a timeout.
    pub async fn execute(&self, command: &str, arguments: Value) -> Result<Value, QmpError> {
        self.call(command, arguments, None).await
    }

    /// Gives QEMU a descriptor, which a later command takes by this name.
    pub async fn give(&self, name: &str, file: &OwnedFd) -> Result<(), QmpError> {
        self.call("getfd", json!({"fdname": name}), Some(file)).await.map(drop)
    }

    async fn send(&self, line: &[u8], file: Option<&OwnedFd>) -> io::Result<()> {
        let mut write = self.write.lock().await;
        let mut sent = 0;
        if let Some(file) = file {
            let socket: &UnixStream = write.as_ref();
            sent = socket.async_io(Interest::WRITABLE, || descriptor::send(socket, line, file)).await?;
        }
        write.write_all(&line[sent..]).await
    }

    async fn call(&self, command: &str, arguments: Value, file: Option<&OwnedFd>) -> Result<Value, QmpError> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        match self.waiting.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            Some(waiting) => drop(waiting.insert(id, answer)),
            None => return Err(QmpError::Ended),
        }
        let line = format!("{}\n", json!({"execute": command, "arguments": arguments, "id": id}));
        self.send(line.as_bytes(), file).await.map_err(|_| QmpError::Ended)?;
        let rejected = |why| QmpError::Rejected { command: command.to_owned(), why };
        answered.await.map_err(|_| QmpError::Ended)?.map_err(rejected)
    }
}

/// Whether an answer to `query-status` is that of a paused guest. A reset or a failed migration renames its state.
pub(crate) fn is_paused(state: &Value) -> bool {
    matches!(state["status"].as_str(), Some("paused" | "prelaunch" | "postmigrate"))
}

async fn receive(mut lines: Lines<OwnedReadHalf>, waiting: Waiting, events: mpsc::Sender<Event>) {
    let take = |id| waiting.lock().unwrap_or_else(PoisonError::into_inner).as_mut()?.remove(&id);
    loop {
        let message: Message = match lines.next().await {
            Ok(Some(message)) => message,
            Ok(None) => break,
            Err(error) => {
                tracing::warn!(%error, "lost the connection to QEMU");
                break;
            }
        };
        if let Some(name) = message.event {
            // An event that nobody has time for is lost, rather than the answer behind it.
            if events.try_send(Event { name, data: message.data }).is_err() {
                tracing::warn!("lost an event of QEMU");
            }
        } else if let Some(answer) = message.id.and_then(take) {
            let _ = answer.send(message.error.map_or(Ok(message.returned), |failure| Err(failure.desc)));
        }
    }
    // All who wait learn that it has ended.
    waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixListener;

    /// A QEMU of a version that is yet to come.
    async fn qemu(listener: UnixListener) {
        let (read, mut write) = listener.accept().await.unwrap().0.into_split();
        let mut lines = Lines::new(read, 1000);
        write.write_all(b"{\"QMP\": {\"version\": {}, \"capabilities\": [\"oob\"]}}\n").await.unwrap();
        while let Some(line) = lines.next::<Value>().await.unwrap() {
            let id = &line["id"];
            let answer = match line["execute"].as_str().unwrap() {
                "qmp_capabilities" => json!({"return": {}, "id": id, "new": 1}),
                "query-status" => {
                    let event = json!({"event": "SOMETHING_NEW", "data": {"a": 1}, "timestamp": {}});
                    write.write_all(format!("{event}\n").as_bytes()).await.unwrap();
                    json!({"return": {"status": "running"}, "id": id})
                }
                "quit" => return,
                _ => json!({"error": {"class": "CommandNotFound", "desc": "not found"}, "id": id}),
            };
            write.write_all(format!("{answer}\n").as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn answers_belong_to_their_commands_and_new_events_do_no_harm() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("qmp");
        tokio::spawn(qemu(UnixListener::bind(&socket).unwrap()));
        let (qmp, mut events) = Qmp::connect(&socket).await.unwrap();
        let (status, unknown) =
            tokio::join!(qmp.execute("query-status", json!({})), qmp.execute("x", json!({})));
        assert_eq!(status.unwrap()["status"], "running");
        let why = unknown.unwrap_err().to_string();
        assert_eq!(why, "QEMU rejected x: not found");
        assert_eq!(events.recv().await.unwrap().name, "SOMETHING_NEW");
        assert_eq!(qmp.execute("quit", json!({})).await, Err(QmpError::Ended));
        assert_eq!(events.recv().await, None);
        assert_eq!(qmp.execute("query-status", json!({})).await, Err(QmpError::Ended));
    }
}
