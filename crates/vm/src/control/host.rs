//! The end of a VM's process.

use super::{Message, Request, SOCKET, decode_request, lines, send};
use crate::run_dir::RunDir;
use cairn_ha::{Guest, Status};
use std::io;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};

/// Requests that wait to be handled. Others wait in their sockets.
const REQUESTS_MAX: usize = 16;
/// Pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// A request, and where its result goes.
#[derive(Debug)]
pub struct Asked {
    pub request: Request,
    /// Receives the result. The agent counts the requests without one.
    pub answer: oneshot::Sender<Result<(), String>>,
}

/// Receives requests to a VM's process.
#[derive(Debug)]
pub struct Host {
    requests: mpsc::Receiver<Asked>,
    guest: watch::Sender<Guest>,
    status: watch::Sender<Status>,
}

impl Host {
    /// Listens in the directory of the VM.
    pub fn listen(run: &RunDir) -> io::Result<Self> {
        let listener = UnixListener::bind(run.file(SOCKET))?;
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let (guest, shown) = watch::channel(Guest::Starting);
        let (status, observed) = watch::channel(Status::default());
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => {
                        drop(tokio::spawn(serve(stream, sender.clone(), shown.clone(), observed.clone())))
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        });
        Ok(Host { requests, guest, status })
    }

    /// Waits for the next request.
    pub async fn next(&mut self) -> Asked {
        match self.requests.recv().await {
            Some(asked) => asked,
            // The task that listens never ends.
            None => std::future::pending().await,
        }
    }

    /// Tells the agent the state of the guest.
    pub fn report(&self, guest: Guest) {
        self.guest.send_replace(guest);
    }

    /// Tells the agent what is wrong with the guest, if that has changed.
    pub fn report_status(&self, status: Status) {
        if *self.status.borrow() != status {
            self.status.send_replace(status);
        }
    }
}

async fn serve(
    stream: UnixStream,
    requests: mpsc::Sender<Asked>,
    guest: watch::Receiver<Guest>,
    status: watch::Receiver<Status>,
) {
    if let Err(error) = converse(stream, requests, guest, status).await {
        tracing::warn!(%error, "lost a connection to the node agent");
    }
}

async fn converse(
    stream: UnixStream,
    requests: mpsc::Sender<Asked>,
    mut guest: watch::Receiver<Guest>,
    mut status: watch::Receiver<Status>,
) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut lines = lines(read);
    guest.mark_changed();
    status.mark_changed();
    let mut sends_status = false;
    loop {
        tokio::select! {
            biased;
            Ok(()) = status.changed(), if sends_status => {
                let status = status.borrow_and_update().clone();
                send(&mut write, &Message::Status(status)).await?;
            }
            changed = guest.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let guest = *guest.borrow_and_update();
                send(&mut write, &Message::Guest(guest)).await?;
            }
            line = lines.next() => {
                let Some(line) = line? else { return Ok(()) };
                let Some((request, wants_status)) = decode_request(line) else {
                    let why = "the VM's process has another version of cairn, without this request: move the VM, or \
                               stop and start it";
                    send(&mut write, &Message::Failed(why.to_owned())).await?;
                    continue;
                };
                sends_status |= wants_status;
                let (answer, answered) = oneshot::channel();
                if requests.send(Asked { request, answer }).await.is_err() {
                    return Ok(());
                }
                let message = match answered.await {
                    Ok(Ok(())) => Message::Done,
                    Ok(Err(why)) => Message::Failed(why),
                    Err(_) => return Ok(()),
                };
                send(&mut write, &message).await?;
            }
        }
    }
}
