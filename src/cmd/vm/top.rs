//! `cairn vm top`.

use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::{Context, text};
use cairn_admin::queries::vms::ListGuests;

pub fn run(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListGuests {}, |mut all| {
        all.sort_by(|a, b| b.cpu_percent.total_cmp(&a.cpu_percent));
        let rate = |bytes| format!("{}/s", text::size(bytes));
        let rows = all.into_iter().map(|guest| {
            [
                guest.name,
                guest.node,
                format!("{:.0} %", guest.cpu_percent),
                format!("{} of {}", text::size(guest.memory_used_bytes), text::size(guest.memory_bytes)),
                rate(guest.read_bytes_per_s),
                rate(guest.write_bytes_per_s),
                rate(guest.net_in_bytes_per_s),
                rate(guest.net_out_bytes_per_s),
            ]
        });
        columns(["NAME", "NODE", ">CPU", ">MEMORY", ">READ", ">WRITE", ">NET IN", ">NET OUT"], rows)
    })
}
