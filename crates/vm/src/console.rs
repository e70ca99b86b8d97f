//! The serial console of a VM: what the guest wrote last, and what it writes.
//!
//! QEMU loses what a guest writes while nobody listens. So this process always does, and several users can
//! watch at once.

use crate::qemu::command::{SERIAL, VNC};
use crate::run_dir::RunDir;
use cairn_wire::console::ConsoleKind;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{broadcast, mpsc};

/// Name of the socket for users in a VM's directory.
const SOCKET: &str = "console";
/// Bytes that a new user sees first.
const HISTORY_LEN: usize = 64 << 10;
/// Bytes that are read at a time.
const CHUNK_LEN: usize = 4 << 10;
/// Chunks that wait for a slow user. More are lost for that user.
const CHUNKS_MAX: usize = 64;

pub fn socket(run: &RunDir, kind: ConsoleKind) -> PathBuf {
    run.file(match kind {
        ConsoleKind::Serial => SOCKET,
        ConsoleKind::Screen => VNC,
    })
}

#[derive(Debug)]
struct Shown {
    history: Mutex<VecDeque<u8>>,
    chunks: broadcast::Sender<Vec<u8>>,
}

/// Connects to the guest and lets users connect.
pub async fn start(run: &RunDir) -> io::Result<()> {
    let (output, input) = UnixStream::connect(run.file(SERIAL)).await?.into_split();
    let listener = UnixListener::bind(run.file(SOCKET))?;
    let shown = Arc::new(Shown { history: Mutex::default(), chunks: broadcast::channel(CHUNKS_MAX).0 });
    let (keys, typed) = mpsc::channel(CHUNKS_MAX);
    tokio::spawn(listen(output, shown.clone()));
    tokio::spawn(pass_on(typed, input));
    tokio::spawn(async move {
        // An error here is a lack of file descriptors. The guest does not need its console.
        while let Ok((user, _)) = listener.accept().await {
            tokio::spawn(serve(user, shown.clone(), keys.clone()));
        }
    });
    Ok(())
}

async fn listen(mut output: OwnedReadHalf, shown: Arc<Shown>) {
    let mut chunk = vec![0; CHUNK_LEN];
    while let Ok(len @ 1..) = output.read(&mut chunk).await {
        let mut history = shown.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.extend(&chunk[..len]);
        let surplus = history.len().saturating_sub(HISTORY_LEN);
        history.drain(..surplus);
        // Nobody may be watching.
        let _ = shown.chunks.send(chunk[..len].to_vec());
    }
}

async fn pass_on(mut typed: mpsc::Receiver<Vec<u8>>, mut input: OwnedWriteHalf) {
    while let Some(keys) = typed.recv().await {
        if input.write_all(&keys).await.is_err() {
            return;
        }
    }
}

async fn serve(user: UnixStream, shown: Arc<Shown>, keys: mpsc::Sender<Vec<u8>>) {
    let (mut read, mut write) = user.into_split();
    let (history, mut chunks) = {
        let history = shown.history.lock().unwrap_or_else(PoisonError::into_inner);
        (history.iter().copied().collect::<Vec<u8>>(), shown.chunks.subscribe())
    };
    drop(shown);
    let show = async {
        write.write_all(&history).await?;
        loop {
            match chunks.recv().await {
                Ok(chunk) => write.write_all(&chunk).await?,
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return io::Result::Ok(()),
            }
        }
    };
    let take = async {
        let mut chunk = vec![0; CHUNK_LEN];
        while let Ok(len @ 1..) = read.read(&mut chunk).await {
            if keys.send(chunk[..len].to_vec()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        _ = show => {}
        () = take => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(user: &mut UnixStream, len: usize) -> String {
        let mut text = vec![0; len];
        user.read_exact(&mut text).await.unwrap();
        String::from_utf8(text).unwrap()
    }

    #[tokio::test]
    async fn a_late_user_sees_what_the_guest_wrote_before() {
        let dir = tempfile::tempdir().unwrap();
        let run = RunDir::at(dir.path());
        let qemu = UnixListener::bind(run.file(SERIAL)).unwrap();
        start(&run).await.unwrap();
        let mut guest = qemu.accept().await.unwrap().0;
        guest.write_all(b"login: ").await.unwrap();
        let mut first = UnixStream::connect(run.file(SOCKET)).await.unwrap();
        assert_eq!(read(&mut first, 7).await, "login: ");
        let mut second = UnixStream::connect(run.file(SOCKET)).await.unwrap();
        assert_eq!(read(&mut second, 7).await, "login: ");
        second.write_all(b"root\n").await.unwrap();
        assert_eq!(read(&mut guest, 5).await, "root\n");
        guest.write_all(b"#").await.unwrap();
        assert_eq!((read(&mut first, 1).await, read(&mut second, 1).await), ("#".into(), "#".into()));
    }
}
