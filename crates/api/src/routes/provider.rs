//! Signing in by the provider of identities.
//!
//! Whoever it names has the roles of the user with this e-mail address, and of the groups whose names it tells.

use super::Routes;
use super::session::accounts;
use super::users::hash;
use crate::accounts::random_password;
use crate::cluster::Cluster;
use crate::oidc::{Attempt, Client, Person};
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{RawQuery, State};
use axum::http::header::{HOST, LOCATION, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use cairn_mon_api::users::{GROUPS_PER_USER_MAX, UserCommand, UserMap};
use cairn_types::ShellWord;
use serde::Serialize;
use std::sync::Arc;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::NoIdentity, routes!(ways))
        .add(Need::NoIdentity, routes!(begin))
        .add(Need::NoIdentity, routes!(finish))
}

/// How people can sign in.
#[derive(Serialize, ToSchema)]
struct Ways {
    /// Host of the provider of identities, if there is one.
    provider: Option<String>,
}

/// List the sign-in methods
#[utoipa::path(get, path = "/login", responses((status = 200, body = Ways)))]
async fn ways(State(cluster): State<Cluster>) -> Json<Ways> {
    let provider = cluster.accounts.as_ref().and_then(|accounts| accounts.provider());
    let host = |client: Arc<Client>| client.provider().issuer.parse::<Uri>().ok()?.host().map(str::to_owned);
    Json(Ways { provider: provider.and_then(host) })
}

/// Go to the identity provider
#[utoipa::path(get, path = "/login/provider", responses((status = 303)))]
async fn begin(State(cluster): State<Cluster>, headers: HeaderMap, uri: Uri) -> Result<Response, Problem> {
    let (accounts, client) = (accounts(&cluster)?, client(&cluster)?);
    let attempt = Attempt { state: random(), nonce: random(), verifier: random() };
    let location =
        client.begin(&back_to(&headers, &uri)?, &attempt).await.map_err(|why| refused(&client, &why))?;
    let cookie = accounts.keep_attempt(Some(&attempt));
    Ok((StatusCode::SEE_OTHER, [(LOCATION, location), (SET_COOKIE, cookie)]).into_response())
}

/// Come back from the identity provider
#[utoipa::path(get, path = "/login/answer", responses((status = 303)))]
async fn finish(
    State(cluster): State<Cluster>,
    headers: HeaderMap,
    uri: Uri,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let (accounts, client) = (accounts(&cluster)?, client(&cluster)?);
    let attempt = accounts.attempt(&headers).ok_or_else(|| {
        let why = "this browser has not begun to sign in, or more than 10 min ago: go to /login";
        Problem::new(StatusCode::UNAUTHORIZED, why.to_owned())
    })?;
    let person = client.finish(&back_to(&headers, &uri)?, &attempt, &query.unwrap_or_default()).await;
    let person = person.map_err(|why| refused(&client, &why))?;
    let name = admit(&cluster, person).await?;
    tracing::info!(user = name, "signed in by the provider of identities");
    let cookie = accounts.cookie(&name, cairn_net::clock::now().wall).ok_or_else(|| {
        let why = "this machine has only begun to sign people in: try again in a few seconds";
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
    })?;
    let cookies = [(SET_COOKIE, cookie), (SET_COOKIE, accounts.keep_attempt(None))];
    Ok((StatusCode::SEE_OTHER, [(LOCATION, "/")], AppendHeaders(cookies)).into_response())
}

/// 256 random bits.
fn random() -> String {
    [(); 4].map(|()| format!("{:016x}", cairn_net::random_u64())).concat()
}

fn client(cluster: &Cluster) -> Result<Arc<Client>, Problem> {
    accounts(cluster)?.provider().ok_or_else(|| {
        let why = "no identity provider is configured: `cairn user provider set` adds one";
        Problem::new(StatusCode::NOT_FOUND, why.to_owned())
    })
}

fn refused(client: &Client, why: &str) -> Problem {
    let why = format!("{} has not signed you in: {why}", client.provider().issuer);
    Problem::new(StatusCode::FORBIDDEN, why)
}

/// The address to which the browser comes back: the server that it has asked.
fn back_to(headers: &HeaderMap, uri: &Uri) -> Result<String, Problem> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    // HTTP/2 has no Host, but the same in the address.
    let host = host.or(uri.authority().map(|authority| authority.as_str()));
    let host =
        host.ok_or_else(|| Problem::new(StatusCode::BAD_REQUEST, "the request has no Host".to_owned()))?;
    Ok(format!("https://{host}/api/v1/login/answer"))
}

fn no_role(email: &str) -> Problem {
    let why = format!(
        "{email} has no role here: an admin gives one with `cairn user create {} --role viewer`",
        ShellWord(email)
    );
    Problem::new(StatusCode::FORBIDDEN, why)
}

/// Finds the user of a person, and keeps their groups up to date. Whoever has a group here becomes a user.
async fn admit(cluster: &Cluster, person: Person) -> Result<String, Problem> {
    let map = cluster.mon.users().await?;
    let Decision { name, change, is_admitted } = decide(&map, &person);
    let caller = Identity { name: name.clone(), grants: Vec::new(), is_program: false };
    let word = ShellWord(&name).to_string();
    match change {
        None => {}
        Some(Change::Create(groups)) => {
            let password = hash(random_password()).await?;
            let command = format!("cairn user create {word} --group {}", groups.join(" --group "));
            let create = UserCommand::Create { name: name.clone(), password, grants: Vec::new(), groups };
            cluster.change_users(&caller, &command, create).await?;
        }
        Some(Change::Groups(groups)) => {
            let options = if groups.is_empty() {
                "--no-groups".to_owned()
            } else {
                format!("--group {}", groups.join(" --group "))
            };
            let set = UserCommand::Set { name: name.clone(), grants: None, groups: Some(groups) };
            cluster.change_users(&caller, &format!("cairn user set {word} {options}"), set).await?;
        }
    }
    if is_admitted { Ok(name) } else { Err(no_role(&name)) }
}

/// What follows from an identity.
#[derive(PartialEq, Eq, Debug)]
struct Decision {
    /// Name of the user.
    name: String,
    /// What has to change first. It counts for their other sessions, too.
    change: Option<Change>,
    /// Whether they have a role.
    is_admitted: bool,
}

/// A change to a user.
#[derive(PartialEq, Eq, Debug)]
enum Change {
    Create(Vec<String>),
    Groups(Vec<String>),
}

fn decide(map: &UserMap, person: &Person) -> Decision {
    let known = person.groups.as_ref().map(|groups| {
        let mut known: Vec<String> =
            groups.iter().filter(|group| map.groups.contains_key(*group)).cloned().collect();
        known.sort();
        known.dedup();
        known.truncate(GROUPS_PER_USER_MAX);
        known
    });
    let user = map.users.iter().find(|(name, _)| name.eq_ignore_ascii_case(&person.email));
    let Some((name, user)) = user else {
        let groups = known.filter(|groups| groups.iter().any(|group| has_role(map, group)));
        let (name, is_admitted) = (person.email.to_ascii_lowercase(), groups.is_some());
        return Decision { name, change: groups.map(Change::Create), is_admitted };
    };
    let groups = known.as_ref().unwrap_or(&user.groups);
    let is_admitted = !user.grants.is_empty() || groups.iter().any(|group| has_role(map, group));
    let change = known.clone().filter(|groups| *groups != user.groups).map(Change::Groups);
    Decision { name: name.clone(), change, is_admitted }
}

fn has_role(map: &UserMap, group: &str) -> bool {
    map.groups.get(group).is_some_and(|group| !group.grants.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::notices::Secret;
    use cairn_mon_api::rights::Grant;
    use cairn_mon_api::users::{Group, User};
    use cairn_types::Timestamp;

    #[test]
    fn nobody_gets_in_without_a_role() {
        let user = |grants: &[Grant], groups: &[&str]| User {
            signed_out: Vec::new(),
            password: Secret(String::new()),
            grants: grants.to_vec(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            generation: 1,
            created: Timestamp(0),
        };
        let admin = [Grant::everything()];
        let map = UserMap {
            users: [
                ("Anna@example.org".to_owned(), user(&admin, &["ops"])),
                ("ben@example.org".to_owned(), user(&[], &["ops"])),
                ("zoe".to_owned(), user(&admin, &[])),
            ]
            .into_iter()
            .collect(),
            groups: [
                ("ops".to_owned(), Group { grants: admin.to_vec() }),
                ("none".to_owned(), Group { grants: Vec::new() }),
            ]
            .into_iter()
            .collect(),
            ..UserMap::default()
        };
        let decide = |email: &str, groups: Option<&[&str]>| {
            let groups = groups.map(|groups| groups.iter().map(|group| (*group).to_owned()).collect());
            let decided = decide(&map, &Person { email: email.to_owned(), groups });
            (decided.name, decided.change, decided.is_admitted)
        };
        let ops = || vec!["ops".to_owned()];
        // A user, as their groups say now.
        let (anna, ben) = ("Anna@example.org".to_owned(), "ben@example.org".to_owned());
        assert_eq!(decide("anna@example.org", None), (anna.clone(), None, true));
        assert_eq!(decide("anna@example.org", Some(&["ops", "ops", "other"])), (anna.clone(), None, true));
        assert_eq!(decide("anna@example.org", Some(&[])), (anna, Some(Change::Groups(Vec::new())), true));
        let none = Change::Groups(vec!["none".to_owned()]);
        assert_eq!(decide(&ben, Some(&["none"])), (ben.clone(), Some(none), false));
        // Somebody new.
        let eve = "eve@example.org".to_owned();
        let made = decide("Eve@example.org", Some(&["ops", "all"]));
        assert_eq!(made, (eve.clone(), Some(Change::Create(ops())), true));
        for groups in [None, Some(&[][..]), Some(&["all"]), Some(&["none"])] {
            assert_eq!(decide(&eve, groups), (eve.clone(), None, false), "{groups:?}");
        }
        // Only the whole address is a name.
        assert!(!decide("zoe@example.org", None).2);
    }
}
