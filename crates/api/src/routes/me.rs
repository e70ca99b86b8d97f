//! What the caller may do, so that a page offers nothing else.

use super::Routes;
use crate::Identity;
use crate::cluster::Cluster;
use crate::rights::Need;
use axum::Json;
use axum::extract::State;
use cairn_mon_api::rights::{Path, Right};
use serde::Serialize;
use std::collections::BTreeSet;
use utoipa::ToSchema;
use utoipa_axum::routes;

/// The parts of the cluster that have rights of their own.
const PARTS: [&str; 7] = ["/nodes", "/osds", "/pools", "/settings", "/tasks", "/users", "/vms"];

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::Nothing, routes!(me))
}

/// The caller.
#[derive(Serialize, ToSchema)]
struct Me {
    /// Name of the user.
    name: String,
    /// The parts of the cluster that they may see, or something of. `/` stands for all but users.
    #[schema(value_type = Vec<String>)]
    sees: Vec<Path>,
    /// What they may change, with everything below it, such as `/pools` or `/vms/web-1`.
    #[schema(value_type = Vec<String>)]
    changes: BTreeSet<Path>,
    /// Whether they have signed in with a name and a password.
    has_password: bool,
    /// Whether they get a shell on machines that allow it.
    may_open_shells: bool,
}

/// Show the caller's identity and permissions
#[utoipa::path(get, path = "/me", responses((status = 200, body = Me)))]
async fn me(State(cluster): State<Cluster>, caller: Identity) -> Json<Me> {
    let parts = PARTS.iter().filter_map(|part| part.parse().ok());
    let all = "/".parse().ok().filter(|all| caller.may(Right::View, all));
    let sees = all.into_iter().chain(parts.clone().filter(|part| caller.sees_some_of(part))).collect();
    let own = caller.grants.iter().map(|grant| grant.path.clone()).filter(|path| path.as_str() != "/");
    let changes = parts.chain(own).filter(|path| caller.may(Right::Change, path)).collect();
    let has_password = cluster.accounts.is_some() && !caller.is_program;
    Json(Me { sees, changes, has_password, may_open_shells: caller.may_open_shells(), name: caller.name })
}
