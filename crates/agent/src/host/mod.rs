//! Answers the questions of `cairn_admin::host`. It runs in the mgr's process, which admits only operators, and which goes
//! on while a package upgrade replaces the node agent.

mod load;
mod logs;
mod report;
mod shell;

pub use report::collect as collect_report;

use cairn_admin::host::HostRequest;
use cairn_admin::session::block_on;
use cairn_conf::Layout;
use cairn_machine::network::bridges::Bridges;
use cairn_types::EntityName;
use serde::Serialize;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Requests at a time. A thread may wait for a dead disk long after its peer has left.
static PLACES: Semaphore = Semaphore::const_new(16);
/// Longest time for a peer to take its answer.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a thread that serves one request on a socket.
pub fn start(
    dir: &Path,
    peer: &EntityName,
    request: &[u8],
    socket: std::os::unix::net::UnixStream,
) -> io::Result<()> {
    let place =
        PLACES.try_acquire().map_err(|_| io::Error::other("too many shells and requests are open there"))?;
    let (layout, peer, request) = (Layout::new(dir), peer.clone(), serde_json::from_slice(request)?);
    let work = move || {
        if let Err(error) =
            block_on(async { serve(&layout, &peer, request, UnixStream::from_std(socket)?).await })
        {
            tracing::info!(%peer, "a request to this machine has ended: {error:#}");
        }
        drop(place);
    };
    std::thread::Builder::new().name("host".to_owned()).spawn(work).map(drop)
}

async fn answer(socket: &mut UnixStream, answer: anyhow::Result<impl Serialize>) -> anyhow::Result<()> {
    let line = serde_json::to_string(&answer.map_err(|error| cairn_admin::sentence(&error)))? + "\n";
    Ok(timeout(SEND_TIMEOUT, socket.write_all(line.as_bytes())).await??)
}

async fn serve(
    layout: &Layout,
    peer: &EntityName,
    request: HostRequest,
    mut socket: UnixStream,
) -> anyhow::Result<()> {
    match request {
        HostRequest::Log { node, source, lines } => {
            answer(&mut socket, logs::read(layout, &node, source, lines).await).await?
        }
        HostRequest::Load(load) => answer(&mut socket, load::run(layout, load).await).await?,
        HostRequest::Report => answer(&mut socket, Ok(report::collect(layout).await)).await?,
        HostRequest::Preview(edit) => {
            answer(&mut socket, Bridges::of(layout).preview(&edit).await.map_err(Into::into)).await?
        }
        HostRequest::Shell { node, user, rows, columns } => match shell::Shell::open(
            layout,
            user,
            format!("shell on {node}, through {peer}"),
            (rows, columns),
        )
        .await
        {
            Ok(shell) => {
                // If the peer has gone, the session ends at once.
                let _ = answer(&mut socket, Ok(())).await;
                return shell.serve(socket).await;
            }
            Err(error) => answer(&mut socket, Err::<(), _>(error)).await?,
        },
    }
    // Closing first could cut the answer off.
    let _ = timeout(SEND_TIMEOUT, socket.read_u8()).await;
    Ok(())
}
