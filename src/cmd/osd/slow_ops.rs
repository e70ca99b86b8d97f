//! `cairn osd slow-ops`.

use super::parse_osd;
use crate::cmd::log::parse_time;
use crate::cmd::output::columns;
use crate::cmd::{Context, ask, text};
use cairn_admin::queries::load::ListSlowOps;
use cairn_types::{OsdId, Timestamp};

/// List the slowest operations, and whether they waited for a resend, the queue, recovery, the disk or a peer
#[derive(clap::Args)]
pub struct Args {
    /// Only those of this OSD
    #[arg(value_parser = parse_osd)]
    osd: Option<OsdId>,
    /// Begin so long ago, or at a time in UTC; OSDs keep a day [default: 10min]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let query = ListSlowOps { osd: args.osd.map(|osd| osd.0), since_ms: args.since.map(|time| time.0) };
    ask(context, &query, |slow| {
        let warnings: String = slow.warnings.iter().map(|why| format!("Not listed: {why}.\n")).collect();
        if slow.operations.is_empty() {
            return format!("No slow operation is known of that time.\n{warnings}");
        }
        let ms = |us: u64| format!("{:.1}", us as f64 / 1e3);
        let rows = slow.operations.into_iter().map(|op| {
            let peer =
                op.peer.filter(|_| op.cause == "peer").map_or_else(String::new, |osd| format!(" osd.{osd}"));
            [
                Timestamp(op.time_ms).to_string(),
                text::osd(op.osd),
                ms(op.total_us) + if op.pending { "+" } else { "" },
                format!("{}{peer}", op.cause),
                ms(op.resend_us),
                ms(op.queue_us),
                ms(op.recovery_us),
                ms(op.disk_us),
                ms(op.peer_us),
                format!("{} {} {}", op.kind, text::bytes(op.bytes), op.target),
                op.client,
            ]
        });
        let head = [
            "ARRIVED",
            "OSD",
            ">MS",
            "CAUSE",
            ">RESEND",
            ">QUEUE",
            ">RECOVERY",
            ">DISK",
            ">PEER",
            "OPERATION",
            "CLIENT",
        ];
        columns(head, rows) + &warnings
    })
}
