//! Access to the objects of a pool for commands.

use super::Context;
pub use super::session::OPERATION_TIMEOUT;
use super::session::{conf, options_of};
use cairn_client::{Client, ClientOptions, Pool};

/// The identity of this client and the cluster that the command line selects.
pub fn options(context: &Context) -> anyhow::Result<ClientOptions> {
    options_of(&conf(context)?)
}

/// Connects to the cluster.
pub async fn client(context: &Context) -> anyhow::Result<Client> {
    Ok(Client::connect(&options(context)?).await?)
}

/// Opens a pool. Its operations fail after [`OPERATION_TIMEOUT`].
pub async fn pool(context: &Context, name: &str) -> anyhow::Result<Pool> {
    Ok(client(context).await?.pool_or_namespace(name).await?.with_timeout(OPERATION_TIMEOUT))
}

/// Opens a pool. Its operations have no timeout.
pub async fn patient_pool(context: &Context, name: &str) -> anyhow::Result<Pool> {
    Ok(client(context).await?.pool_or_namespace(name).await?)
}
