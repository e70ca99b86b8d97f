//! The cluster that the command line selects.

use super::Context;
use anyhow::bail;
use cairn_admin::Admin;
use cairn_admin::query::Reader;
pub use cairn_admin::session::*;
use cairn_conf::{CONF_ENV, ClientConf, find};
use cairn_machine::DEFAULT_DIR;
use cairn_mon_client::MonClient;
use std::path::{Path, PathBuf};

/// The configuration for a command.
pub fn conf(context: &Context) -> anyhow::Result<ClientConf> {
    let env = std::env::var_os(CONF_ENV).filter(|path| !path.is_empty()).map(PathBuf::from);
    let path = find(context.conf.as_deref(), env.as_deref())?;
    cairn_migrate::detect::refuse_client(&path)?;
    Ok(ClientConf::load(&path)?)
}

impl Context {
    /// Starts a session for actions. `dir` is the value of `--dir`, if the action works on this machine's files.
    pub async fn admin(&self, dir: Option<&Path>) -> anyhow::Result<Admin> {
        let conf = match dir {
            Some(dir) => ClientConf::load(&cairn_migrate::detect::open(&self.dir(dir)?)?.client_conf())?,
            None => conf(self)?,
        };
        Admin::local(&conf).await
    }

    /// The directory that `--dir` and `--conf` select. It is never that of another cluster than the one of `--conf`.
    pub fn dir(&self, dir: &Path) -> anyhow::Result<PathBuf> {
        let (is_default, usual) = (dir == Path::new(DEFAULT_DIR), cairn_machine::open_any_release(dir).ok());
        let env = std::env::var_os(CONF_ENV)
            .map(PathBuf::from)
            .filter(|path| path.exists() && is_default && usual.is_none());
        let Some(path) = self.conf.clone().or(env) else { return Ok(dir.to_owned()) };
        let fsid = ClientConf::load(&path)?.fsid;
        if usual.is_some_and(|usual| ClientConf::load(&usual.client_conf()).is_ok_and(|own| own.fsid == fsid))
        {
            return Ok(dir.to_owned());
        }
        if !is_default {
            bail!("{} is not the cluster of {}: leave --dir or --conf out", dir.display(), path.display());
        }
        // Through a link such as /etc/cairn/cairn.toml.
        let mut beside = path.canonicalize()?;
        beside.pop();
        if cairn_conf::Layout::new(&beside).daemons().unwrap_or_default().is_empty() {
            bail!(
                "{} is only a client's configuration: run this on a machine of its cluster, with --dir",
                path.display()
            );
        }
        Ok(beside)
    }

    /// Keeps the addresses in a standalone client's configuration current.
    pub async fn follow_monitors(&self, mon: &MonClient) {
        if let Ok(conf) = conf(self) {
            // The file may be read-only on purpose.
            let _ = remember_monitors(&conf, mon).await;
        }
    }

    /// Starts a session for queries.
    pub async fn reader(&self) -> anyhow::Result<Reader> {
        Reader::local(&conf(self)?).await
    }

    /// Starts a session with the monitors.
    pub async fn session(&self) -> anyhow::Result<Session> {
        Session::start(&conf(self)?).await
    }
}
