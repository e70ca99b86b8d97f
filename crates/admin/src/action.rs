//! What every action has.

use crate::Admin;
use serde::Serialize;
use std::path::Path;

/// Something that an operator does to a cluster. The value is the request. Its options are declared once, for clap: they
/// are also the fields of the API's request, and the words of the audit entry.
#[allow(async_fn_in_trait, reason = "an action runs on a thread of its own, so its future need not be Send")]
pub trait Action: clap::Args + Send + 'static {
    /// The words after `cairn`.
    const COMMAND: &str;
    /// The path, such as `/pools`, on which the caller needs the right to change.
    const RIGHT: &str;
    /// Why the API does not offer it.
    const NO_ROUTE: Option<&str> = None;
    /// Whether it may copy disks or wait for a NAS. The API keeps such actions from taking the places of others.
    const IS_LONG: bool = false;

    /// What `--format json` prints, and the API answers.
    type Output: Serialize + utoipa::ToSchema + Send + 'static;

    /// The name below [`Action::RIGHT`] on which the right suffices. [`Action::run`] asks for further rights.
    fn subject(&self) -> Option<String> {
        None
    }

    /// The value of `--dir`, if the action works on the files of a cluster on this machine.
    fn dir(&self) -> Option<&Path> {
        None
    }

    /// Whether this request changes nothing, and so gets no audit entry.
    fn only_shows(&self) -> bool {
        false
    }

    /// Refuses what is wrong whatever the cluster says, before it is asked.
    fn check(&self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Does the work. Only [`Admin::carry_out`] calls it, which checks the right and writes the audit entry.
    async fn run(&self, admin: &Admin) -> Outcome<Self>;
}

/// What an action has done.
#[derive(Debug)]
pub struct Done<T> {
    /// The result for people.
    pub text: String,
    /// The result for programs.
    pub output: T,
}

pub type Outcome<A> = anyhow::Result<Done<<A as Action>::Output>>;

pub fn done<T>(text: impl Into<String>, output: T) -> anyhow::Result<Done<T>> {
    Ok(Done { text: text.into(), output })
}

/// Declares results of actions. Sizes are in bytes.
macro_rules! outputs {
    ($($(#[$doc:meta])* $Name:ident { $($(#[$attribute:meta])* $field:ident: $Type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Default, serde::Serialize, utoipa::ToSchema)]
        pub struct $Name {
            $($(#[$attribute])* pub $field: $Type,)*
        }
    )*};
}
pub(crate) use outputs;
