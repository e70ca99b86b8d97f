//! `cairn auth ls`.

use crate::cmd::Context;
use crate::cmd::ask;
use crate::cmd::output::columns;
use cairn_admin::queries::users::ListClients;
use cairn_types::Timestamp;

pub fn run(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListClients {}, |all| {
        columns(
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
        )
    })
}
