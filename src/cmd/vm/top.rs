//! `cairn vm top`.

use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json, text};
use cairn_admin::document::guests;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let mut all = guests::all(&block_on(async { Ok(context.session().await?.mon.node_reports().await?) })?);
    if context.format == Format::Json {
        return print_json(&all);
    }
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
    print(&columns(["NAME", "NODE", ">CPU", ">MEMORY", ">READ", ">WRITE", ">NET IN", ">NET OUT"], rows))
}
