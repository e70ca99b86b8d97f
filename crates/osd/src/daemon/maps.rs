//! The maps in the OSD's store, for clients that rebuild lost monitors from them. The core is not involved.
//!
//! A client subscribes as with a monitor, and gets one batch for each subscription. An empty batch is the
//! end.

use super::driver::Shared;
use super::listener::{PeerHandler, Who};
use crate::persist::read_maps;
use cairn_mon_api::message::{MonPublication, MonSubscribe, to_frame};
use cairn_mon_api::{MapBatch, Publication};
use cairn_net::Connection;
use cairn_types::Epoch;
use cairn_wire::{Frame, Lane, Message};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Answers subscriptions of clients. Returns every other frame.
pub fn answer(handler: &PeerHandler, connection: &Connection, frame: Frame) -> Option<Frame> {
    let Who::Client(sender) = &handler.who else { return Some(frame) };
    if frame.kind() != MonSubscribe::KIND {
        return Some(frame);
    }
    // Without monitors, an OSD that was started has no map or an old one, which may lack the operator's key. It delays
    // no operations then.
    if handler.shared.serving_map().is_some_and(|map| !sender.is_operator(&map)) {
        tracing::warn!(peer = %sender.entity, "only an operator may read the stored maps; the connection is ended");
        connection.abort();
        return None;
    }
    let Ok(wants) = frame.message::<MonSubscribe>() else { return Some(frame) };
    let have = wants.osd_map.map_or(Epoch(0), |(have, _)| have);
    let (shared, connection) = (handler.shared.clone(), connection.clone());
    tokio::spawn(async move {
        match read(&shared, have).await {
            Ok(batch) => {
                let publication = MonPublication(Publication::OsdMaps(Arc::new(batch)));
                // A client that does not receive the reply to its only request has gone.
                let _ = to_frame(&publication).map(|frame| connection.try_send(Lane::Control, frame));
            }
            Err(error) => {
                tracing::warn!(peer = %connection.peer().name, error, "the stored maps are not sent");
                connection.abort();
            }
        }
    });
    None
}

async fn read(shared: &Shared, have: Epoch) -> Result<MapBatch, String> {
    // Operations wait while maps are read, so no client may have many read at once.
    let _turn = shared.probes.try_turn().ok_or("another client measures, or reads maps")?;
    let (store, kept) = shared.stored_maps().ok_or("the store has stopped")?;
    let (done, read) = oneshot::channel();
    let question =
        store.query(move |engine| read_maps(engine, &kept, have), move |read| drop(done.send(read)));
    question.map_err(|error| error.to_string())?;
    let read = read.await.map_err(|_| "the store has stopped".to_owned())?;
    read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
