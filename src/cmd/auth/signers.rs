//! `cairn auth signers`.

use crate::cmd::output::columns;
use crate::cmd::session::{block_on, conf};
use crate::cmd::{Context, Format, print, print_json};
use cairn_api::document::machines::machines;
use serde_json::json;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let expires = cairn_conf::lifetime(&conf(context)?.identity.ca)?.end;
    let (nodes, machines) = block_on(async {
        let mon = context.session().await?.mon;
        Ok((mon.nodes().await?, machines(&mon).await?))
    })?;
    let rows = nodes.nodes.iter().filter_map(|(name, node)| {
        let machine = machines.iter().find(|(machine, _)| machine.name == name.as_str());
        let state = machine.and_then(|(machine, _)| machine.state).unwrap_or("unknown");
        Some([name.to_string(), state.to_owned(), node.authority?.to_string()])
    });
    match context.format {
        Format::Json => {
            let signers =
                rows.map(|[name, state, address]| json!({"name": name, "state": state, "address": address}));
            print_json(&json!({"signers": signers.collect::<Vec<_>>(), "ca_expires": expires}))
        }
        Format::Text => print(&format!(
            "{}The CA's certificate expires at {expires}.\n",
            columns(["NAME", "STATE", "ADDRESS"], rows)
        )),
    }
}
