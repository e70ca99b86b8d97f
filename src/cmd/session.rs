//! The cluster that the command line selects.

use super::Context;
pub use cairn_admin::session::*;
use cairn_conf::{CONF_ENV, ClientConf, find};
use std::path::PathBuf;

/// The configuration for a command.
pub fn conf(context: &Context) -> anyhow::Result<ClientConf> {
    let env = std::env::var_os(CONF_ENV).filter(|path| !path.is_empty()).map(PathBuf::from);
    let path = find(context.conf.as_deref(), env.as_deref())?;
    crate::local::legacy::refuse_client(&path)?;
    Ok(ClientConf::load(&path)?)
}

impl Context {
    /// Starts a session with the monitors.
    pub async fn session(&self) -> anyhow::Result<Session> {
        Session::start(&conf(self)?).await
    }
}
