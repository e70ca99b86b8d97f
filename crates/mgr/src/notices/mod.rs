//! Sends notices while this mgr is the active one. [`Notifier`] decides what and when.

mod mail;
pub(crate) mod quorum;
mod smtp;
mod text;
mod webhook;

use crate::core::Overview;
use crate::core::notices::{Message, Notifier, messages};
use cairn_mon_api::notices::Address;
use cairn_mon_api::{NoticeCommand, NoticeMap, Query, Reading, Request};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::Fsid;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time between two looks at what has to be sent.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time for which a target may take to accept a message.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The newest overview of the cluster; `None` on a standby.
pub(crate) type Newest = watch::Receiver<Option<Arc<Overview>>>;

/// Sends notices until it is dropped. What is being sent then is sent again by the next mgr.
pub(crate) async fn run(monitors: MonClient, mgr: String, newest: Newest) {
    let mut notifier = Notifier::default();
    let mut alarm = cairn_net::clock::Alarm::default();
    loop {
        alarm.sleep_until_round(INTERVAL).await;
        let overview = newest.borrow().clone();
        match overview {
            None => notifier = Notifier::default(),
            Some(overview) => {
                if let Err(error) = round(&monitors, &mgr, &mut notifier, &overview).await {
                    tracing::debug!(%error, "cannot look after notices; retrying");
                }
            }
        }
    }
}

/// Keeps a new notice at the monitors, sends what is due, and tells the monitors what became of it.
async fn round(
    monitors: &MonClient,
    mgr: &str,
    notifier: &mut Notifier,
    overview: &Overview,
) -> Result<(), CallError> {
    let mgr = || mgr.to_owned();
    let mut map = read(monitors, mgr()).await?;
    let events = notifier.next_notice(cairn_net::clock::now(), &map, overview);
    if !events.is_empty() {
        monitors
            .change(Request::Notice(NoticeCommand::Record { mgr: mgr(), after: map.last_id, events }))
            .await?;
        map = read(monitors, mgr()).await?;
    }
    let mut sending = send_all(overview.status.fsid, messages(cairn_net::clock::now().wall, &map));
    while let Some(sent) = sending.join_next().await {
        let Ok((name, id, outcome)) = sent else { continue };
        if outcome.is_ok() {
            monitors
                .change(Request::Notice(NoticeCommand::Sent { mgr: mgr(), name: name.clone(), id }))
                .await?;
        }
        if let Ok(Delivered::Partly(why)) | Err(why) = outcome {
            monitors.change(Request::Notice(NoticeCommand::Failed { mgr: mgr(), name, why })).await?;
        }
    }
    Ok(())
}

async fn read(monitors: &MonClient, mgr: String) -> Result<NoticeMap, CallError> {
    match monitors.read(Query::NoticesToSend(mgr)).await? {
        Reading::Notices(map) => Ok(map),
        // The monitors answer a query with its own reading.
        _ => Err(CallError::Closed),
    }
}

/// Who has a message.
#[derive(PartialEq, Eq, Debug)]
enum Delivered {
    Fully,
    /// Some recipients were rejected, for this reason.
    Partly(String),
}

/// Sends messages side by side. Yields the target, number and outcome of each.
fn send_all(fsid: Fsid, messages: Vec<Message>) -> JoinSet<(String, u64, Result<Delivered, String>)> {
    let send = move |message: Message| async move {
        let late = |_| Err(format!("no answer within {} s", SEND_TIMEOUT.as_secs()));
        let outcome = timeout(SEND_TIMEOUT, send(fsid, &message)).await.unwrap_or_else(late);
        if let Ok(Delivered::Partly(why)) | Err(why) = &outcome {
            tracing::warn!(name = %message.target, %why, "a notice does not reach its target");
        }
        (message.target, message.id, outcome)
    };
    messages.into_iter().map(send).collect()
}

/// Sends a message. An error has no secrets in it.
async fn send(fsid: Fsid, message: &Message) -> Result<Delivered, String> {
    match &message.address {
        Address::Mail { .. } => mail::send(fsid, message, mail::DEFERRED_PAUSES).await,
        Address::Webhook { .. } => webhook::send(fsid, message).await.map(|()| Delivered::Fully),
    }
}

#[cfg(test)]
mod tests;
