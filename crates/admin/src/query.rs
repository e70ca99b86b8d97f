//! What every query has.

use crate::session::{OPERATION_TIMEOUT, Session, options_of};
use cairn_client::{Client, ClientError, ClientOptions, Pool};
use cairn_conf::ClientConf;
use cairn_mon_api::rights::{Grant, Path, Right};
use cairn_mon_client::MonClient;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use tokio::sync::OnceCell;
use utoipa::{IntoParams, ToSchema};

/// Something that an operator asks a cluster, by a command or by `GET`. The value is the request.
pub trait Query: DeserializeOwned + IntoParams + Send + Sync + 'static {
    /// Its path in the API. The fields of the request are the names between braces, or else its query parameters.
    const ROUTE: &str;
    /// What it answers, in one line.
    const SUMMARY: &str;
    /// The path, such as `/vms/{name}`, on which the caller needs the right to view.
    const RIGHT: &str;
    /// Whether a right on something below that path suffices. [`Query::read`] then leaves out the rest.
    const IS_FILTERED: bool = false;

    /// What `--format json` prints, and the API answers.
    type Output: Answer;

    fn read(&self, reader: &Reader) -> impl Future<Output = anyhow::Result<Self::Output>> + Send;
}

/// A document, or a list of them.
pub trait Answer: Serialize + Send + 'static {
    /// The type that the API's description names.
    type Document: ToSchema;
    const IS_LIST: bool = false;
}

impl<T: Serialize + ToSchema + Send + 'static> Answer for Vec<T> {
    type Document = T;
    const IS_LIST: bool = true;
}

/// A session with the monitors, and one with the OSDs once it is needed. Clones share both.
#[derive(Clone)]
pub struct Reader {
    pub mon: MonClient,
    pub options: Arc<ClientOptions>,
    client: Arc<OnceCell<Client>>,
    /// The roles of a caller of the API. For a command, monitors and OSDs check the rights of its certificate.
    grants: Option<Vec<Grant>>,
}

impl Reader {
    pub fn new(mon: MonClient, options: ClientOptions) -> Reader {
        Reader { mon, options: Arc::new(options), client: Arc::default(), grants: None }
    }

    /// For a command on this machine.
    pub async fn local(conf: &ClientConf) -> anyhow::Result<Reader> {
        Ok(Reader::new(Session::start(conf).await?.mon, options_of(conf)?))
    }

    /// For a caller of the API.
    #[must_use]
    pub fn with_grants(self, grants: Vec<Grant>) -> Reader {
        Reader { grants: Some(grants), ..self }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.grants.is_none()
    }

    pub async fn client(&self) -> Result<&Client, ClientError> {
        self.client.get_or_try_init(|| Client::connect(&self.options)).await
    }

    pub async fn pool(&self, name: &str) -> Result<Pool, ClientError> {
        if let Some(client) = self.client.get() {
            // Another pool may have the name by now.
            client.refresh().await?;
        }
        let client = self.client().await?;
        // Roles name pools, so a route must not reach a namespace by a name with a slash.
        let pool =
            if self.is_local() { client.pool_or_namespace(name).await? } else { client.pool(name).await? };
        Ok(pool.with_timeout(OPERATION_TIMEOUT))
    }

    /// Whether the caller may view a path.
    pub fn sees(&self, path: &str) -> bool {
        self.grants.as_ref().is_none_or(|grants| sees(grants, path))
    }

    /// Keeps what the caller may see of a list. `name` returns the name that an item has below `path`.
    pub fn visible<T>(&self, path: &str, items: Vec<T>, name: impl Fn(&T) -> String) -> Vec<T> {
        match &self.grants {
            Some(grants) => visible(grants, path, items, name),
            None => items,
        }
    }
}

fn sees(grants: &[Grant], path: &str) -> bool {
    path.parse::<Path>().is_ok_and(|path| grants.iter().any(|grant| grant.includes(Right::View, &path)))
}

fn visible<T>(grants: &[Grant], path: &str, mut items: Vec<T>, name: impl Fn(&T) -> String) -> Vec<T> {
    if !sees(grants, path) {
        items.retain(|item| {
            let name = name(item);
            // A name with a slash would be a path below another name.
            !name.is_empty() && !name.contains('/') && sees(grants, &format!("{path}/{name}"))
        });
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::rights::Role;

    #[test]
    fn a_list_has_what_its_reader_may_see() {
        let shown = |grants: &[(&str, Role)]| {
            let grant = |(path, role): &(&str, Role)| Grant { path: path.parse().unwrap(), role: *role };
            let grants: Vec<Grant> = grants.iter().map(grant).collect();
            visible(&grants, "/vms", vec!["web", "web-1", "web-1/a", "db"], ToString::to_string).join(" ")
        };
        assert_eq!(shown(&[("/", Role::Viewer)]), "web web-1 web-1/a db");
        assert_eq!(shown(&[("/vms", Role::VmOperator)]), "web web-1 web-1/a db");
        assert_eq!(shown(&[("/vms/web-1", Role::Viewer), ("/pools/db", Role::Admin)]), "web-1");
        assert_eq!(shown(&[]), "");
    }
}
