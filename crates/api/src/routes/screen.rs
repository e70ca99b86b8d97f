//! The screen of a VM.

use super::Routes;
use super::osds::{Begun, begun};
use crate::accounts::Accounts;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::body::Bytes;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use cairn_admin::actions::vm::Reset;
use cairn_ha::VmName;
use cairn_mon_api::rights::{Path as Part, Right};
use cairn_mon_client::console::ConsoleError;
use cairn_wire::console::ConsoleKind;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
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
    let part: Part =
        format!("/vms/{name}").parse().map_err(|why| Problem::new(StatusCode::NOT_FOUND, why))?;
    let viewer = Viewer { accounts: cluster.accounts.clone(), headers, part };
    let upgrade = upgrade.max_message_size(MESSAGE_LEN_MAX).max_frame_size(MESSAGE_LEN_MAX);
    Ok(upgrade.on_upgrade(async move |mut socket| {
        let why = match PLACES.try_acquire() {
            Ok(_place) => match cluster.mon.console(&name, ConsoleKind::Screen).await {
                Ok(screen) => {
                    tracing::info!(user = caller.name, vm = %name, "uses a screen");
                    show(&mut socket, screen, &viewer).await
                }
                Err(error) => reason(&error),
            },
            Err(_) => format!("{SCREENS_MAX} screens are open at this machine: close one"),
        };
        let reason = shortened(&why).into();
        // The browser may have gone.
        let _ = socket.send(Message::Close(Some(CloseFrame { code: ENDED, reason }))).await;
    }))
}

fn reason(error: &ConsoleError) -> String {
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
struct Viewer {
    accounts: Option<Arc<Accounts>>,
    headers: HeaderMap,
    part: Part,
}

impl Viewer {
    /// Whether they still have the right. Sessions end, and roles change.
    fn may_type(&self) -> bool {
        self.accounts.as_ref().is_none_or(|accounts| {
            let identity = accounts.identify(&self.headers, cairn_clock::now().wall);
            identity.is_some_and(|identity| identity.may(Right::Change, &self.part))
        })
    }
}

/// Passes on what the browser and the VM say. Returns why that has ended.
async fn show(socket: &mut WebSocket, mut screen: UnixStream, viewer: &Viewer) -> String {
    let (mut output, mut input) = screen.split();
    let (mut chunk, mut checks, mut heard) = (vec![0; CHUNK_LEN], interval(CHECK_INTERVAL), Instant::now());
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let message = tokio::select! {
            read = output.read(&mut chunk) => match read {
                Ok(len @ 1..) => Message::Binary(Bytes::copy_from_slice(&chunk[..len])),
                _ => return "its screen has ended".to_owned(),
            },
            received = socket.recv() => {
                heard = Instant::now();
                match received {
                    Some(Ok(Message::Binary(bytes))) => {
                        match timeout(SEND_TIMEOUT, input.write_all(&bytes)).await {
                            Ok(Ok(())) => continue,
                            _ => return "it does not take any keys".to_owned(),
                        }
                    }
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    _ => return String::new(),
                }
            }
            _ = checks.tick() => {
                if !viewer.may_type() {
                    return "you may not use it any more: sign in again".to_owned();
                }
                if heard.elapsed() > SILENCE_MAX {
                    return "the browser does not answer".to_owned();
                }
                Message::Ping(Bytes::new())
            }
        };
        if !matches!(timeout(SEND_TIMEOUT, socket.send(message)).await, Ok(Ok(()))) {
            return String::new();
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
