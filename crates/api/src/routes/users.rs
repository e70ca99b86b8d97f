//! Users, groups and tokens: who may use the API, and for what.

use super::Routes;
use crate::accounts::hash_password;
use crate::cluster::Cluster;
use crate::document::users::Role;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::actions::user;
use cairn_mon_api::notices::Secret;
use cairn_types::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::spawn_blocking;
use utoipa::ToSchema;
use utoipa_axum::routes;

/// Who may change users may give themselves every right.
const USERS: &str = "/users";

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::change(USERS), routes!(create))
        .add(Need::change(USERS), routes!(set, remove))
        .add(Need::change(USERS), routes!(set_password))
        .add(Need::change(USERS), routes!(set_group, remove_group))
        .add(Need::change(USERS), routes!(create_token))
        .add(Need::change(USERS), routes!(remove_token))
}

fn words(roles: &[Role]) -> Vec<String> {
    roles.iter().map(ToString::to_string).collect()
}

/// Hashes a password beside other requests.
pub async fn hash(password: Secret) -> Result<Secret, Problem> {
    let hashed = spawn_blocking(move || hash_password(&password.0)).await;
    let hashed = hashed.unwrap_or_else(|error| Err(error.to_string()));
    hashed.map_err(|why| Problem::new(StatusCode::UNPROCESSABLE_ENTITY, why))
}

/// A new user, with at least one role or group.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateUser {
    /// Name of the user.
    name: String,
    /// Own roles.
    #[serde(default)]
    roles: Vec<Role>,
    /// Groups whose roles they have as well.
    #[serde(default)]
    groups: Vec<String>,
}

/// A password that is not shown again.
#[derive(Serialize, ToSchema)]
struct NewPassword {
    /// Name of the user.
    name: String,
    /// The password.
    password: String,
}

/// Create a user with a random password
#[utoipa::path(post, path = "/users", request_body = CreateUser, responses((status = 201, body = NewPassword)))]
async fn create(
    State(cluster): State<Cluster>,
    caller: Identity,
    Json(CreateUser { name, roles, groups }): Json<CreateUser>,
) -> Result<(StatusCode, Json<NewPassword>), Problem> {
    let done = cluster
        .act::<user::Create>(&caller, json!({"name": name, "role": words(&roles), "group": groups}))
        .await?;
    Ok((StatusCode::CREATED, Json(NewPassword { name, password: done.password.unwrap_or_default() })))
}

/// What replaces the roles or groups of a user. What is missing stays as it is.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SetUser {
    /// Own roles.
    roles: Option<Vec<Role>>,
    /// Groups whose roles they have as well.
    groups: Option<Vec<String>>,
}

/// Replace the roles or groups of a user
#[utoipa::path(patch, path = "/users/{name}", params(("name" = String, Path)), request_body = SetUser, responses((status = 204)))]
async fn set(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
    Json(SetUser { roles, groups }): Json<SetUser>,
) -> Result<StatusCode, Problem> {
    let fields = json!({
        "name": name,
        "role": roles.as_deref().map(words), "no_roles": roles.as_ref().is_some_and(Vec::is_empty),
        "group": groups, "no_groups": groups.as_ref().is_some_and(Vec::is_empty),
    });
    cluster.act::<user::Set>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a user, and end their sessions
#[utoipa::path(delete, path = "/users/{name}", params(("name" = String, Path)), responses((status = 204)))]
async fn remove(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": name});
    cluster.act::<user::Remove>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reset a user's password to a random one, and end their sessions
#[utoipa::path(post, path = "/users/{name}/password", params(("name" = String, Path)), responses((status = 200, body = NewPassword)))]
async fn set_password(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
) -> Result<Json<NewPassword>, Problem> {
    let done = cluster.act::<user::Passwd>(&caller, json!({"name": name})).await?;
    Ok(Json(NewPassword { name, password: done.password.unwrap_or_default() }))
}

/// The roles of a group.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SetGroup {
    /// Roles of each of its users.
    roles: Vec<Role>,
}

/// Add a group, or replace its roles
#[utoipa::path(put, path = "/groups/{name}", params(("name" = String, Path)), request_body = SetGroup, responses((status = 204)))]
async fn set_group(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
    Json(SetGroup { roles }): Json<SetGroup>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": name, "role": words(&roles), "no_roles": roles.is_empty()});
    cluster.act::<user::SetGroup>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a group without users
#[utoipa::path(delete, path = "/groups/{name}", params(("name" = String, Path)), responses((status = 204)))]
async fn remove_group(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": name});
    cluster.act::<user::RemoveGroup>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A new token, with at least one role.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateToken {
    /// Name of the token.
    name: String,
    /// What it may do.
    #[schema(min_items = 1)]
    roles: Vec<Role>,
    /// Seconds after which it is refused. Without them it is valid until it is removed.
    expires_s: Option<u32>,
}

/// A token that is not shown again.
#[derive(Serialize, ToSchema)]
struct NewToken {
    /// Name of the token.
    name: String,
    /// What a program sends as `Authorization: Bearer TOKEN`.
    token: String,
    /// Time from which on it is refused, in milliseconds since 1970.
    #[schema(value_type = Option<u64>)]
    expires_ms: Option<Timestamp>,
}

/// Create an API token
#[utoipa::path(post, path = "/tokens", request_body = CreateToken, responses((status = 201, body = NewToken)))]
async fn create_token(
    State(cluster): State<Cluster>,
    caller: Identity,
    Json(CreateToken { name, roles, expires_s }): Json<CreateToken>,
) -> Result<(StatusCode, Json<NewToken>), Problem> {
    let expires = expires_s.map(|seconds| format!("{seconds}s"));
    let done = cluster
        .act::<user::CreateToken>(&caller, json!({"name": name, "role": words(&roles), "expires": expires}))
        .await?;
    Ok((
        StatusCode::CREATED,
        Json(NewToken { name, token: done.token, expires_ms: done.expires_ms.map(Timestamp) }),
    ))
}

/// Remove a token
#[utoipa::path(delete, path = "/tokens/{name}", params(("name" = String, Path)), responses((status = 204)))]
async fn remove_token(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": name});
    cluster.act::<user::RemoveToken>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}
