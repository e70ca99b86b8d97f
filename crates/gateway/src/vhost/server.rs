//! The server of one disk: serves one frontend after the other.

use crate::nbd::UnixSocket;
use crate::nbd::server::STOP_GRACE;
use crate::vhost::config::Options;
use crate::vhost::engine::Hold;
use crate::vhost::session::{Session, TICK};
use crate::{BlockDevice, GuestDisk, PoolDisk};
use futures_util::future::BoxFuture;
use std::future::poll_fn;
use std::sync::Arc;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// A vhost-user-blk server.
pub struct Server<D> {
    disk: D,
    options: Options,
    holds: watch::Sender<Option<Hold>>,
}

impl<D: BlockDevice> Server<D> {
    pub fn new(disk: D, options: Options) -> Self {
        Server { disk, options, holds: watch::Sender::new(None) }
    }

    /// Tells why requests are held, if any are.
    pub fn holds(&self) -> watch::Receiver<Option<Hold>> {
        self.holds.subscribe()
    }

    /// Serves until `stop` completes. Then finishes the requests in progress, for at most [`STOP_GRACE`]. The others stay in
    /// their queues for the next server.
    pub async fn run(self, socket: UnixSocket, stop: impl Future<Output = ()>) {
        // A session is a task of its own, so that a request polls nothing of this.
        let (server, mut session) = (Arc::new(self), JoinSet::new());
        let serve = async {
            let mut next = None;
            loop {
                let stream = match next.take() {
                    Some(stream) => stream,
                    None => accept(&socket).await,
                };
                let (tick, ticks) = mpsc::channel(1);
                session.spawn(server.clone().attend(stream, ticks));
                tokio::select! {
                    () = tick.closed() => {}
                    () = send_ticks(&tick) => {}
                    () = server.refuse_others(&socket, &mut next) => {}
                }
                if let Some(Err(error)) = session.join_next().await {
                    tracing::error!(%error, "the server of a disk has failed");
                }
            }
        };
        tokio::select! {
            () = stop => {}
            () = serve => {}
        }
        drop(socket);
        if timeout(STOP_GRACE, session.join_next()).await.is_err() {
            tracing::warn!("server stopped with unanswered requests");
        }
    }

    /// Serves a frontend until it is gone, or the ticks end.
    async fn attend(self: Arc<Self>, stream: UnixStream, mut ticks: mpsc::Receiver<()>) {
        let mut session = Session::new(stream, &self.disk, &self.options, &self.holds);
        let ended = poll_fn(|cx| {
            while let std::task::Poll::Ready(tick) = ticks.poll_recv(cx) {
                if tick.is_none() {
                    session.close();
                    break;
                }
                session.tick();
            }
            session.poll(cx)
        });
        if let Err(error) = ended.await {
            tracing::warn!(image = self.options.image, "closed the connection to the hypervisor: {error}");
        }
        drop(ticks);
        session.into_engine().abandon().await;
    }

    /// A second QEMU would hang in the socket's backlog. It waits in `next` for one tick, as the first may be ending.
    async fn refuse_others(&self, socket: &UnixSocket, next: &mut Option<UnixStream>) {
        loop {
            *next = Some(accept(socket).await);
            sleep(TICK).await;
            *next = None;
            tracing::warn!(image = self.options.image, "refused a hypervisor: another one is connected");
        }
    }
}

impl Server<PoolDisk> {
    /// Starts [`Server::run`] as a task. So the way of reads and writes is compiled once, here, whether or not the caller's
    /// crate is optimised.
    pub fn spawn(self, socket: UnixSocket, stop: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(self.run(socket, stop))
    }
}

impl Server<GuestDisk<PoolDisk>> {
    /// The same for the disk of a VM.
    pub fn spawn_guest(self, socket: UnixSocket, stop: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(self.run(socket, stop))
    }
}

async fn accept(socket: &UnixSocket) -> UnixStream {
    loop {
        match socket.accept().await {
            Ok(stream) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept a hypervisor; retrying"),
        }
        sleep(TICK).await;
    }
}

async fn send_ticks(tick: &mpsc::Sender<()>) {
    while tick.send(()).await.is_ok() {
        sleep(TICK).await;
    }
}
