//! `cairn node restart`.

use crate::cmd::job::carry_out;
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use cairn_node::plan::RestartNode;
use cairn_types::HostName;
use serde_json::json;

/// Restart the daemons of a machine, one by one
///
/// Each one waits until the cluster can do without it for a moment, so that no I/O stops. Use it after an update of
/// the program.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the machine
    node: HostName,
}

pub fn run(context: &Context, Args { node }: &Args) -> anyhow::Result<()> {
    block_on(async {
        let session = context.session().await?;
        carry_out(&session, &mut RestartNode::new(node.clone()), &format!("cairn node restart {node}")).await
    })?;
    print_line(
        context.format,
        &format!("The daemons of {node} have restarted."),
        &json!({"restarted": node.as_str()}),
    )
}
