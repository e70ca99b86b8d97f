//! `cairn auth ls`.

use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use cairn_admin::document::clients::KeyOwner;
use cairn_types::Timestamp;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let all = block_on(async { Ok(KeyOwner::all(&context.session().await?.mon).await?) })?;
    match context.format {
        Format::Json => print_json(&all),
        Format::Text => print(&columns(
            ["NAME", "KIND", "MAY USE", "EXPIRES", "STATE"],
            all.into_iter().map(|owner| {
                let may_use = match owner.kind {
                    "machine" | "operator" => "everything".to_owned(),
                    "hypervisor" => owner.places(),
                    _ => "-".to_owned(),
                };
                let expires = owner.expires.map_or("-".to_owned(), |ms| Timestamp(ms).to_string());
                [owner.name, owner.kind.to_owned(), may_use, expires, owner.state.to_owned()]
            }),
        )),
    }
}
