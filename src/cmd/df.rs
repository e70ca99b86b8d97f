//! `cairn df`.

use super::Context;
use super::output::columns;
use super::text::bytes;
use crate::cmd::ask;
use cairn_admin::queries::cluster::ShowSpace;
use cairn_api::document::space::{Loss, Space};

/// Prints the space of each pool.
pub fn run(context: &Context) -> anyhow::Result<()> {
    ask(context, &ShowSpace {}, |space| text(&space))
}

fn text(space: &Space) -> String {
    let heals = |loss: &Loss| if loss.heals { "heals" } else { "cannot heal" }.to_owned();
    let rows = space.pools.iter().map(|pool| {
        [
            Some(pool.name.clone()),
            pool.stored_bytes.map(bytes),
            pool.writable_bytes.map(bytes),
            pool.limited_by.clone(),
            pool.machine_loss.as_ref().map(heals),
            pool.disk_loss.as_ref().map(heals),
            pool.used_bytes.map(bytes),
            pool.saved_bytes.map(bytes),
            pool.provisioned_bytes.map(bytes),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    });
    let mut out = columns(
        [
            "POOL",
            ">STORED",
            ">WRITABLE",
            "LIMIT",
            "MACHINE LOST",
            "DISK LOST",
            ">USED",
            ">SAVED",
            ">PROVISIONED",
        ],
        rows,
    );
    out += &format!(
        "\n{} of {} in use, with all replicas.\n",
        bytes(space.used_bytes),
        bytes(space.total_bytes)
    );
    for room in &space.rooms {
        out += &if room.dark {
            format!("Room {} is dark.\n", room.name)
        } else {
            format!("Room {}: {} of {} in use.\n", room.name, bytes(room.used_bytes), bytes(room.total_bytes))
        };
    }
    for pool in &space.pools {
        if let Some(coding) = &pool.coding {
            out += &format!("{}: {}.\n", pool.name, coding.summary);
            out.extend(coding.warning.iter().map(|warning| format!("{}: {warning}.\n", pool.name)));
        }
        for loss in pool.machine_loss.iter().chain(&pool.disk_loss).filter(|loss| !loss.heals) {
            out += &format!("{}: {}.\n", pool.name, loss.reason);
        }
    }
    out
}
