//! Signing in and out, and one's own password.

use super::Routes;
use super::users::hash;
use crate::accounts::Accounts;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::users::UserCommand;
use cairn_types::ShellWord;
use serde::Deserialize;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    let (schemas, paths, sign_in) = routes!(sign_in);
    routes
        .add(Need::NoIdentity, (schemas, paths, sign_in.layer(DefaultBodyLimit::max(SIGN_IN_LEN_MAX))))
        .add(Need::NoIdentity, routes!(sign_out))
        .add(Need::Nothing, routes!(set_own_password))
}

/// Longest body of a request by somebody who is not known yet, in bytes.
const SIGN_IN_LEN_MAX: usize = 4 << 10;

/// Name and password of a user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SignIn {
    /// Name of the user.
    name: String,
    /// The password.
    password: String,
}

/// Sign in
///
/// The answer sets a cookie that is valid at every machine for 12 hours.
#[utoipa::path(post, path = "/login", request_body = SignIn, responses((status = 204)))]
async fn sign_in(
    State(cluster): State<Cluster>,
    from: Option<Extension<SocketAddr>>,
    Json(SignIn { name, password }): Json<SignIn>,
) -> Result<Response, Problem> {
    let address = address(from);
    let cookie = accounts(&cluster)?.sign_in(&name, password, address, cairn_net::clock::now().wall).await?;
    tracing::info!(user = name, %address, "signed in");
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response())
}

/// Sign out: end this sign-in at every machine
#[utoipa::path(post, path = "/logout", responses((status = 204)))]
async fn sign_out(State(cluster): State<Cluster>, headers: HeaderMap) -> Result<Response, Problem> {
    let accounts = accounts(&cluster)?;
    // The browser forgets its ticket also if the monitors do not answer.
    let forget = [(SET_COOKIE, accounts.sign_out())];
    let Some((name, since)) = accounts.sign_in_of(&headers, cairn_net::clock::now().wall) else {
        return Ok((StatusCode::NO_CONTENT, forget).into_response());
    };
    Ok((forget, cluster.end_sign_in(name, since).await.map(|()| StatusCode::NO_CONTENT)).into_response())
}

/// A new password of the caller.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SetOwnPassword {
    /// The password until now.
    old: String,
    /// The new one, with at least 8 characters.
    new: String,
}

/// Change your own password, and end your sessions in other browsers
///
/// The answer sets a new cookie.
#[utoipa::path(post, path = "/me/password", request_body = SetOwnPassword, responses((status = 204)))]
async fn set_own_password(
    State(cluster): State<Cluster>,
    from: Option<Extension<SocketAddr>>,
    caller: Identity,
    Json(SetOwnPassword { old, new }): Json<SetOwnPassword>,
) -> Result<Response, Problem> {
    let accounts = accounts(&cluster)?;
    if caller.is_program {
        let why = "a token has no password: an admin can replace it by another token".to_owned();
        return Err(Problem::new(StatusCode::FORBIDDEN, why));
    }
    let name = caller.name.clone();
    accounts.check(&name, old, address(from)).await?;
    let command = format!("cairn user passwd {}", ShellWord(&name));
    let set = UserCommand::SetPassword { name: name.clone(), password: hash(Secret(new)).await? };
    cluster.change_users(&caller, &command, set).await?;
    let cookie = accounts.cookie(&name, cairn_net::clock::now().wall).unwrap_or_else(|| accounts.sign_out());
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response())
}

/// The address of a client.
fn address(from: Option<Extension<SocketAddr>>) -> IpAddr {
    from.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |Extension(from)| from.ip())
}

pub fn accounts(cluster: &Cluster) -> Result<&Accounts, Problem> {
    cluster.accounts.as_deref().ok_or_else(|| {
        let why = "nobody has to sign in here: open the link that `cairn ui` has printed";
        Problem::new(StatusCode::NOT_FOUND, why.to_owned())
    })
}
