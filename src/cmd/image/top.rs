//! `cairn image top`.

use crate::cmd::output::columns;
use crate::cmd::{Context, answer_to, show, text};
use cairn_admin::document::load::Consumer;
use cairn_admin::queries::load::ShowLoad;

/// List the busiest images, pools or clients of the last ten seconds
#[derive(clap::Args)]
pub struct Top {
    /// Only this pool and its images
    pool: Option<String>,
    /// What to list
    #[arg(long, value_enum, default_value_t = By::Image)]
    by: By,
    /// Most rows
    #[arg(long, short = 'n', default_value = "20")]
    lines: std::num::NonZeroUsize,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum By {
    Image,
    Pool,
    Client,
}

pub fn run(context: &Context, args: Top) -> anyhow::Result<()> {
    if args.by == By::Client && args.pool.is_some() {
        return Err(cairn_admin::Refused::Invalid(
            "clients are counted over all pools: leave the pool out".into(),
        )
        .into());
    }
    let loads = answer_to(context, &ShowLoad { pool: args.pool })?;
    let mut all = match args.by {
        By::Image => loads.images,
        By::Pool => loads.pools,
        By::Client => loads.clients,
    };
    let cost = |it: &Consumer| {
        let ops = it.read_ops_per_s + it.write_ops_per_s;
        ops * cairn_types::OP_COST_BYTES as f64 + it.read_bytes_per_s as f64 + it.write_bytes_per_s as f64
    };
    all.sort_by(|one, other| cost(other).total_cmp(&cost(one)));
    all.truncate(args.lines.get());
    show(context.format, all, |all| {
        if all.is_empty() {
            return "Nothing was read or written in the last ten seconds.\n".to_owned();
        }
        let ops = |per_s: f64| format!("{per_s:.*}", usize::from(per_s > 0.0 && per_s < 10.0));
        let rate = |bytes| format!("{}/s", text::bytes(bytes));
        let latency = |p50: u64, p99: u64| match p99 {
            0 => "-".to_owned(),
            _ => format!("{:.1} / {:.1}", p50 as f64 / 1e3, p99 as f64 / 1e3),
        };
        let rows = all.into_iter().map(|it| {
            [
                it.name,
                ops(it.read_ops_per_s),
                ops(it.write_ops_per_s),
                rate(it.read_bytes_per_s),
                rate(it.write_bytes_per_s),
                latency(it.read_p50_us, it.read_p99_us),
                latency(it.write_p50_us, it.write_p99_us),
                it.clients.join(", "),
            ]
        });
        let clients = if args.by == By::Image { "CLIENTS" } else { "" };
        columns(
            [
                "NAME",
                ">READS/S",
                ">WRITES/S",
                ">READ",
                ">WRITE",
                ">READ MS P50/P99",
                ">WRITE MS P50/P99",
                clients,
            ],
            rows,
        )
    })
}
