//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The HTTP API of a cluster: what the commands print and do, for browsers and programs.
//!
//! | what | module |
//! |---|---|
//! | one file for each subject, with its handlers and their rights | `routes` |
//! | the JSON of answers, which `--format json` prints as well | `document` |
//! | who asks, and what they may do | `accounts`, `identity`, `rights` |
//! | requests that another page makes a browser send | `same_origin` |
//! | questions to the mgr | `figures` |
//! | images that are being uploaded | `uploads` |
//! | the web UI | `ui` |
//! | errors | `problem` |
//!
//! The API trusts the [`Identity`] in a request's extensions. Whoever serves the [`router`] puts it there, after
//! it has checked who asks. Requests without one are refused.

pub mod accounts;
mod cluster;
mod figures;
mod identity;
pub mod oidc;
mod problem;
mod rights;
mod routes;
mod same_origin;
mod terminal;
pub mod ui;
mod uploads;

pub use cairn_admin::document;
pub use identity::Identity;
pub use problem::Problem;
pub use terminal::is_panic_contained;

use accounts::Accounts;
use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn;
use cairn_client::ClientOptions;
use cairn_mon_client::MonClient;
use cluster::Cluster;
use std::sync::Arc;

/// Largest body of a request, in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The API at `/api`, for a cluster. `options` has the certificate with which images are changed. People can sign in if
/// there are accounts. `conf` is the file with that certificate's configuration, beside which `cairn up` has its OSDs.
pub fn router(
    mon: &MonClient,
    options: ClientOptions,
    accounts: Option<Arc<Accounts>>,
    conf: std::path::PathBuf,
) -> axum::Router {
    let (routes, _) = routes::all();
    routes
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn(same_origin::check))
        .layer(from_fn(problem::describe))
        .with_state(Cluster::new(mon, options, accounts, conf))
}
