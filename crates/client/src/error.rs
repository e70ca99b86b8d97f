//! Errors of connecting to a cluster and opening a pool.

use crate::io::OpError;
use cairn_mon_client::CallError;
use cairn_net::BindError;

/// Error from connecting to a cluster or from a request to its monitors.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The configuration lists no monitor.
    #[error("no monitor addresses; set 'monitors' in the configuration")]
    NoMonitors,
    /// The cluster runs at a level that this program does not work with.
    #[error("{0}")]
    OldCluster(String),
    /// The local socket could not be created.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The request to the monitors failed.
    #[error(transparent)]
    Monitors(#[from] CallError),
    /// The monitors sent a reply of the wrong type.
    #[error("unexpected reply from the monitors; they may run another version of cairn")]
    BadAnswer,
    /// The pool does not exist.
    #[error("there is no pool '{name}'; {}", pools_there(pools))]
    NoPool {
        /// Requested name.
        name: String,
        /// Names of the existing pools.
        pools: Vec<String>,
    },
    /// An operation on an object failed.
    #[error(transparent)]
    Op(#[from] OpError),
}

fn pools_there(pools: &[String]) -> String {
    match pools {
        [] => "create one with 'cairn pool create'".to_owned(),
        [one] => format!("there is only '{one}'"),
        many => format!("there are '{}'", many.join("', '")),
    }
}
