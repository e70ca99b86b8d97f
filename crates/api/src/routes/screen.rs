//! The screen of a VM, and the WebSocket that it shares with terminals.

use super::Routes;
use super::osds::{Begun, begun};
use crate::accounts::Accounts;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::terminal::Terminal;
use crate::{Identity, Problem};
use axum::Json;
use axum::body::Bytes;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use cairn_admin::vm::actions::lifecycle::Reset;
use cairn_ha::VmName;
use cairn_mon_api::rights::{Path as Part, Right};
use cairn_mon_client::console::ConsoleError;
use cairn_wire::console::ConsoleKind;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, timeout};
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    // Who sees a screen can type.
    routes.add(Need::change("/vms/{name}"), routes!(screen)).add(Need::change("/vms/{name}"), routes!(reset))
}

/// Screens that this process shows at the same time.
const SCREENS_MAX: usize = 32;
/// Largest message of a browser, in bytes. One with a key has 12.
const MESSAGE_LEN_MAX: usize = 64 << 10;
/// Largest message to a browser, in bytes.
const CHUNK_LEN: usize = 32 << 10;
/// Time between two looks whether the browser answers, and whether its user still has the right.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a browser is gone that answers nothing. On a slow line, a picture is in front of each ping.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Longest time until somebody has taken a message.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Shortest time between two pictures of a terminal.
const PICTURE_INTERVAL: Duration = Duration::from_millis(40);
/// Longest reason in the last message of a WebSocket, in bytes.
const REASON_LEN_MAX: usize = 123;
/// Code of a WebSocket that ends for a reason of this server.
const ENDED: u16 = 1011;

static PLACES: Semaphore = Semaphore::const_new(SCREENS_MAX);

/// Use the screen, keyboard and pointer of a VM by WebSocket
///
/// Binary messages carry the VNC protocol (RFC 6143) in both directions, in any division. Without a screen, the WebSocket
/// is closed with the reason.
#[utoipa::path(get, path = "/vms/{name}/screen", params(("name" = String, Path)), responses((status = 101)))]
async fn screen(
    State(cluster): State<Cluster>,
    caller: Identity,
    headers: HeaderMap,
    Path(name): Path<VmName>,
    upgrade: WebSocketUpgrade,
) -> Result<Response, Problem> {
    let viewer = Viewer::of_vm(&cluster, headers, &name)?;
    Ok(serve(upgrade, viewer, None, async move {
        tracing::info!(user = caller.name, vm = %name, "uses a screen");
        cluster.mon.console(&name, ConsoleKind::Screen).await.map_err(|error| reason(&error))
    }))
}

/// Connects a WebSocket to a stream. With a terminal, the browser gets its pictures instead of the bytes.
pub(super) fn serve<S: AsyncRead + AsyncWrite + Unpin + Send>(
    upgrade: WebSocketUpgrade,
    viewer: Viewer,
    terminal: Option<Terminal>,
    connect: impl Future<Output = Result<S, String>> + Send + 'static,
) -> Response {
    let upgrade = upgrade.max_message_size(MESSAGE_LEN_MAX).max_frame_size(MESSAGE_LEN_MAX);
    upgrade.on_upgrade(move |mut socket| async move {
        let why = match PLACES.try_acquire() {
            Ok(_place) => match connect.await {
                Ok(stream) => {
                    let Err(why) = show(&mut socket, stream, terminal, &viewer).await;
                    why.to_owned()
                }
                Err(why) => why,
            },
            Err(_) => format!("{SCREENS_MAX} screens are open at this machine: close one"),
        };
        let reason = shortened(&why).into();
        // The browser may have gone.
        let _ = socket.send(Message::Close(Some(CloseFrame { code: ENDED, reason }))).await;
    })
}

pub(super) fn reason(error: &ConsoleError) -> String {
    match error {
        ConsoleError::NotRunning { vm, phase } => format!("{vm} is {}", phase.in_words()),
        _ => error.to_string(),
    }
}

/// The beginning of a reason that fits into the last message.
fn shortened(why: &str) -> &str {
    &why[..why.floor_char_boundary(REASON_LEN_MAX)]
}

/// Who looks at a screen.
pub(super) struct Viewer {
    accounts: Option<Arc<Accounts>>,
    headers: HeaderMap,
    /// The VM that they must be allowed to change. Without one, it is a shell.
    part: Option<Part>,
}

impl Viewer {
    pub fn of_shell(cluster: &Cluster, headers: HeaderMap) -> Viewer {
        Viewer { accounts: cluster.accounts.clone(), headers, part: None }
    }

    pub fn of_vm(cluster: &Cluster, headers: HeaderMap, name: &VmName) -> Result<Viewer, Problem> {
        let part = format!("/vms/{name}").parse().map_err(|why| Problem::new(StatusCode::NOT_FOUND, why))?;
        Ok(Viewer { accounts: cluster.accounts.clone(), headers, part: Some(part) })
    }

    /// Whether they still have the right. Sessions end, and roles change.
    fn may_type(&self) -> bool {
        self.accounts.as_ref().is_none_or(|accounts| {
            let identity = accounts.identify(&self.headers, cairn_net::clock::now().wall);
            identity.is_some_and(|identity| {
                self.part
                    .as_ref()
                    .map_or(identity.may_open_shells(), |part| identity.may(Right::Change, part))
            })
        })
    }
}

/// Passes on what the browser and the stream say. Returns why that has ended.
async fn show(
    socket: &mut WebSocket,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut terminal: Option<Terminal>,
    viewer: &Viewer,
) -> Result<Infallible, &'static str> {
    let (mut chunk, mut checks, mut heard) = (vec![0; CHUNK_LEN], interval(CHECK_INTERVAL), Instant::now());
    let (mut pictures, mut is_stale) = (interval(PICTURE_INTERVAL), terminal.is_some());
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pictures.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let message = tokio::select! {
            read = stream.read(&mut chunk) => match (read, &mut terminal) {
                (Ok(len @ 1..), None) => Message::Binary(Bytes::copy_from_slice(&chunk[..len])),
                (Ok(len @ 1..), Some(terminal)) => {
                    // A few bytes can clear the whole screen, and this thread also serves the API.
                    for piece in chunk[..len].chunks(256) {
                        terminal.write(piece)?;
                        tokio::task::yield_now().await;
                    }
                    is_stale = true;
                    continue;
                }
                (_, None) => return Err("its screen has ended"),
                (_, Some(_)) => return Err("the session has ended"),
            },
            _ = pictures.tick(), if is_stale => {
                is_stale = false;
                Message::text(json!(terminal.as_mut().map(Terminal::picture).transpose()?).to_string())
            }
            received = socket.recv() => {
                heard = Instant::now();
                let rows_up = match received {
                    Some(Ok(Message::Binary(bytes))) => match timeout(SEND_TIMEOUT, stream.write_all(&bytes)).await {
                        Ok(Ok(())) => isize::MIN,
                        _ => return Err("it does not take any keys"),
                    },
                    Some(Ok(Message::Text(rows))) if terminal.is_some() => rows.parse().unwrap_or(0),
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    _ => return Err(""),
                };
                is_stale = terminal.as_mut().map(|terminal| terminal.scroll(rows_up)).transpose()?.is_some();
                continue;
            }
            _ = checks.tick() => {
                if !viewer.may_type() {
                    return Err("you may not use it any more: sign in again");
                }
                if heard.elapsed() > SILENCE_MAX {
                    return Err("the browser does not answer");
                }
                Message::Ping(Bytes::new())
            }
        };
        if !matches!(timeout(SEND_TIMEOUT, socket.send(message)).await, Ok(Ok(()))) {
            return Err("");
        }
    }
}

/// Hard-reset a VM
#[utoipa::path(post, path = "/vms/{name}/reset", params(("name" = String, Path)), responses((status = 202, body = Begun)))]
async fn reset(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<VmName>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    begun(cluster.act::<Reset>(&caller, json!({"name": name})).await?.task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_ends_between_two_letters() {
        assert_eq!(shortened("short"), "short");
        assert_eq!(shortened(&"ä".repeat(100)), "ä".repeat(REASON_LEN_MAX / 2));
    }
}
