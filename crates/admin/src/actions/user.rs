//! Who may use the web UI and the API: users, groups, tokens and the identity provider.

use super::prelude::*;
use crate::call::Content;
use crate::passwords::{hash_password, make_token, random_password, random_ticket_key};
use cairn_files::text::{secret, token};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::provider::{Provider, ProviderCommand};
use cairn_mon_api::rights::{Grant, Path, Right, Role};
use cairn_mon_api::users::{UserCommand, UserMap};
use cairn_types::Timestamp;

/// Port of the web UI, unless the configuration of a mgr has another one.
pub const WEB_PORT: u16 = 7180;

outputs! {
    /// A user, with the password if it is a random one. It is not shown again.
    WithPassword { name: String, password: Option<String> }
    /// A token that is not shown again.
    CreatedToken { name: String, token: String, expires_ms: Option<u64> }
    /// The key that signs web sessions was replaced.
    RotatedSessionKey { rotated: bool }
    /// The identity provider.
    Issuer { issuer: String }
    /// There is no identity provider any more.
    NoIssuer { removed: bool }
}

/// Options for roles.
#[derive(clap::Args)]
struct Roles {
    /// Role: viewer, vm-operator, operator or admin, for everything or on a path such as viewer@/pools/vms.
    /// May be given several times
    #[arg(long, value_name = "ROLE[@PATH]", value_parser = parse_grant)]
    role: Vec<Grant>,
}

impl Roles {
    /// The roles, unless one is on a pool or a machine that does not exist. Whoever later gave that name to another would
    /// grant it unawares.
    async fn checked(&self, admin: &Admin) -> anyhow::Result<Vec<Grant>> {
        for Grant { path, .. } in &self.role {
            let Some((kind, name)) = path.as_str()[1..].split_once('/') else { continue };
            let none = |what: &str, list: &str| {
                missing(format!(
                    "there is no {what} '{name}' for the role on {path}: `cairn {list} ls` lists them"
                ))
            };
            match kind {
                "pools" if admin.mon().osd_map().await?.pool_by_name(name).is_none() => {
                    return Err(none("pool", "pool"));
                }
                "nodes" if !admin.mon().nodes().await?.nodes.keys().any(|node| node.as_str() == name) => {
                    return Err(none("machine", "node"));
                }
                // That is how somebody gets the right to create one VM.
                "vms" if !admin.mon().vms().await?.vms.keys().any(|vm| vm.to_string() == name) => {
                    progress::note(&format!(
                        "there is no VM '{name}' yet: the role counts for the one that gets this name"
                    ));
                }
                _ => {}
            }
        }
        Ok(self.role.clone())
    }
}

fn parse_grant(text: &str) -> Result<Grant, String> {
    let (role, path) = text.split_once('@').unwrap_or((text, "/"));
    let grant = Grant { role: role.parse::<Role>()?, path: path.parse::<Path>()? };
    grant.path.check_known()?;
    Ok(grant)
}

/// Changes users and groups, unless the caller would lose the right to undo it.
async fn change(admin: &Admin, change: UserCommand) -> anyhow::Result<()> {
    if let Some(caller) = admin.caller().filter(|caller| caller.is_user)
        && !stays_admin(admin.mon().users().await?, &caller.name, &change)
    {
        bail!(
            "you would no longer be an admin: let another admin do this, or run `{}` on a machine",
            admin.command()
        );
    }
    admin.change(Request::User(change)).await?;
    Ok(())
}

/// Whether somebody may still change users after a change.
fn stays_admin(mut map: UserMap, name: &str, change: &UserCommand) -> bool {
    match change {
        UserCommand::Remove { name } => drop(map.users.remove(name)),
        UserCommand::Set { name, grants, groups } => {
            if let Some(user) = map.users.get_mut(name) {
                user.grants = grants.clone().unwrap_or_else(|| user.grants.clone());
                user.groups = groups.clone().unwrap_or_else(|| user.groups.clone());
            }
        }
        UserCommand::SetGroup { name, grants } => {
            if let Some(group) = map.groups.get_mut(name) {
                group.grants = grants.clone();
            }
        }
        _ => return true,
    }
    let left = map.users.get(name).map(|user| map.grants(user)).unwrap_or_default();
    USERS.parse().is_ok_and(|users| left.iter().any(|grant| grant.includes(Right::Change, &users)))
}

async fn remove(
    admin: &Admin,
    name: &str,
    command: fn(String) -> UserCommand,
) -> anyhow::Result<Done<Removed>> {
    change(admin, command(name.to_owned())).await?;
    done(format!("{name} is removed."), Removed { removed: name.to_owned() })
}

/// Returns the hash of a password, and a random one itself.
fn new_password(admin: &Admin, file: Option<&Content>) -> anyhow::Result<(Secret, Option<String>)> {
    let password = admin.read(file, secret)?.unwrap_or_else(random_password);
    Ok((hash_password(&password.0).map_err(invalid)?, file.is_none().then_some(password.0)))
}

fn told(password: &Option<String>) -> String {
    match password {
        Some(password) => format!(". The password is {password}"),
        None => ".".to_owned(),
    }
}

/// Add a user, and print their password
#[derive(clap::Args)]
pub struct Create {
    /// Name of the user
    name: String,
    #[command(flatten)]
    roles: Roles,
    /// Group from which the user inherits roles. May be given several times
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// File with the password, or - for the standard input [default: a random one]
    #[arg(long, value_name = "FILE")]
    password_file: Option<Content>,
}

impl Action for Create {
    const COMMAND: &str = "user create";
    const RIGHT: &str = USERS;
    type Output = WithPassword;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, grants, groups) =
            (self.name.clone(), self.roles.checked(admin).await?, self.group.clone());
        if grants.is_empty() && groups.is_empty() {
            return Err(invalid(format!(
                "say what {name} may do, such as `cairn user create {name} --role operator`"
            )));
        }
        let (hash, password) = new_password(admin, self.password_file.as_ref())?;
        change(admin, UserCommand::Create { name: name.clone(), password: hash, grants, groups }).await?;
        done(
            format!("{name} can sign in at https://MACHINE:{WEB_PORT}{}", told(&password)),
            WithPassword { name, password },
        )
    }
}

/// Replace the roles or groups of a user
#[derive(clap::Args)]
pub struct Set {
    /// Name of the user
    name: String,
    #[command(flatten)]
    roles: Roles,
    /// Remove the user's own roles; those of their groups still apply
    #[arg(long, conflicts_with = "role")]
    no_roles: bool,
    /// Group from which the user inherits roles. May be given several times
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Remove the user from all groups
    #[arg(long, conflicts_with = "group")]
    no_groups: bool,
}

impl Action for Set {
    const COMMAND: &str = "user set";
    const RIGHT: &str = USERS;
    type Output = Named;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = self.name.clone();
        let grants =
            Some(self.roles.checked(admin).await?).filter(|grants| self.no_roles || !grants.is_empty());
        let groups = (self.no_groups || !self.group.is_empty()).then(|| self.group.clone());
        // An empty patch is valid in HTTP.
        if grants.is_none() && groups.is_none() && admin.is_local() {
            bail!("say what to change, such as `cairn user set {name} --role viewer`");
        }
        change(admin, UserCommand::Set { name: name.clone(), grants, groups }).await?;
        done(format!("{name} is changed."), Named { name })
    }
}

/// Reset a user's password, and end their sessions
#[derive(clap::Args)]
pub struct Passwd {
    /// Name of the user
    name: String,
    /// File with the password, or - for the standard input [default: a random one]
    #[arg(long, value_name = "FILE")]
    password_file: Option<Content>,
}

impl Action for Passwd {
    const COMMAND: &str = "user passwd";
    const RIGHT: &str = USERS;
    type Output = WithPassword;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, (hash, password)) = (self.name.clone(), new_password(admin, self.password_file.as_ref())?);
        change(admin, UserCommand::SetPassword { name: name.clone(), password: hash }).await?;
        done(
            format!("{name} has another password, and has to sign in again{}", told(&password)),
            WithPassword { name, password },
        )
    }
}

/// Replace the key that signs web sessions, which signs out all users
#[derive(clap::Args)]
pub struct RotateSessionKey {}

impl Action for RotateSessionKey {
    const COMMAND: &str = "user rotate-session-key";
    const RIGHT: &str = USERS;
    type Output = RotatedSessionKey;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        change(admin, UserCommand::ReplaceTicketKey(random_ticket_key())).await?;
        let text = "The session key is replaced, and all users have to sign in again. API tokens stay valid.";
        done(text, RotatedSessionKey { rotated: true })
    }
}

/// Remove a user, and end their sessions
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the user
    name: String,
}

impl Action for Remove {
    const COMMAND: &str = "user rm";
    const RIGHT: &str = USERS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        remove(admin, &self.name, |name| UserCommand::Remove { name }).await
    }
}

/// Add a group
#[derive(clap::Args)]
pub struct CreateGroup {
    /// Name of the group
    name: String,
    #[command(flatten)]
    roles: Roles,
}

impl Action for CreateGroup {
    const COMMAND: &str = "group create";
    const RIGHT: &str = USERS;
    type Output = Named;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, grants) = (self.name.clone(), self.roles.checked(admin).await?);
        if admin.mon().users().await?.groups.contains_key(&name) {
            bail!("there is a group '{name}' already: use another name, or change its roles");
        }
        let command = if admin.mon().osd_map().await?.levels.cluster >= UserCommand::CREATE_GROUP_LEVEL {
            UserCommand::CreateGroup((name.clone(), grants))
        } else {
            UserCommand::SetGroup { name: name.clone(), grants }
        };
        change(admin, command).await?;
        done(
            format!("Group {name} is created. `cairn user set USER --group {name}` adds somebody."),
            Named { name },
        )
    }
}

/// Add a group, or replace its roles
#[derive(clap::Args)]
pub struct SetGroup {
    /// Name of the group
    name: String,
    #[command(flatten)]
    roles: Roles,
    /// Remove all roles
    #[arg(long, conflicts_with = "role")]
    no_roles: bool,
}

impl Action for SetGroup {
    const COMMAND: &str = "group set";
    const RIGHT: &str = USERS;
    type Output = Named;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, grants) = (self.name.clone(), self.roles.checked(admin).await?);
        if self.no_roles || !grants.is_empty() || !admin.mon().users().await?.groups.contains_key(&name) {
            change(admin, UserCommand::SetGroup { name: name.clone(), grants }).await?;
        }
        done(
            format!("Group {name} is set. `cairn user set USER --group {name}` adds somebody."),
            Named { name },
        )
    }
}

/// Remove a group without users
#[derive(clap::Args)]
pub struct RemoveGroup {
    /// Name of the group
    name: String,
}

impl Action for RemoveGroup {
    const COMMAND: &str = "group rm";
    const RIGHT: &str = USERS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        remove(admin, &self.name, |name| UserCommand::RemoveGroup { name }).await
    }
}

/// Create an API token, and print it
#[derive(clap::Args)]
pub struct CreateToken {
    /// Name of the token
    name: String,
    #[command(flatten)]
    roles: Roles,
    /// Time until it expires, such as 90d [default: never]
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
    expires: Option<Duration>,
}

impl Action for CreateToken {
    const COMMAND: &str = "token create";
    const RIGHT: &str = USERS;
    type Output = CreatedToken;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, grants) = (self.name.clone(), self.roles.checked(admin).await?);
        if grants.is_empty() {
            return Err(invalid(format!(
                "say what it may do, such as `cairn token create {name} --role viewer`"
            )));
        }
        let (token, hash) = make_token(&name, std::array::from_fn(|_| cairn_net::random_u64()));
        let expires = self.expires.map(|after| Timestamp(now_ms()).plus_ms(text::millis(after)));
        change(admin, UserCommand::CreateToken { name: name.clone(), hash, grants, expires }).await?;
        let end = self
            .expires
            .map(|after| format!(" It expires in {}.", text::time_in_words(after)))
            .unwrap_or_default();
        let text = format!("{token}\nIt is not shown again. Send it as 'Authorization: Bearer TOKEN'.{end}");
        done(text, CreatedToken { name, token, expires_ms: expires.map(|at| at.0) })
    }
}

/// Revoke an API token
#[derive(clap::Args)]
pub struct RemoveToken {
    /// Name of the token
    name: String,
}

impl Action for RemoveToken {
    const COMMAND: &str = "token rm";
    const RIGHT: &str = USERS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        remove(admin, &self.name, |name| UserCommand::RemoveToken { name }).await
    }
}

/// Configure single sign-on with an OpenID Connect (OIDC) identity provider
///
/// With the same address and id as before, options that are left out keep their value.
#[derive(clap::Args)]
pub struct SetProvider {
    /// Issuer URL, such as `https://id.example.org`
    issuer: String,
    /// Client id of this cluster at the provider
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// File with the client secret, or - for the standard input. It is not shown again
    #[arg(long, value_name = "FILE")]
    secret_file: Option<Content>,
    /// Claim with the groups of a person, or "" to keep the groups that users have here [default: groups]
    #[arg(long, value_name = "NAME")]
    groups_claim: Option<String>,
    /// Accept e-mail addresses that are not reported as verified. Only safe if people cannot set their own there
    /// [default: false]
    #[arg(long, value_name = "BOOL")]
    trust_email: Option<bool>,
    /// Scopes to request besides `openid email profile`, with spaces between them
    #[arg(long, value_name = "NAMES")]
    scopes: Option<String>,
}

impl Action for SetProvider {
    const COMMAND: &str = "user provider set";
    const RIGHT: &str = USERS;
    type Output = Issuer;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (issuer, client_id) = (self.issuer.clone(), self.client_id.clone());
        let known = admin
            .mon()
            .provider_to_ask()
            .await?
            .provider
            .filter(|known| known.issuer == issuer && known.client_id == client_id);
        let trusts_email = self.trust_email.unwrap_or(known.as_ref().is_some_and(|known| known.trusts_email));
        let scopes =
            self.scopes.as_ref().or(known.as_ref().map(|known| &known.scopes)).cloned().unwrap_or_default();
        let (secret, claim) =
            known.map_or((None, "groups".to_owned()), |known| (known.client_secret, known.groups_claim));
        let client_secret = admin.read(self.secret_file.as_ref(), token)?.or(secret);
        let provider = Provider {
            issuer: issuer.clone(),
            client_id,
            client_secret,
            groups_claim: self.groups_claim.clone().unwrap_or(claim),
            trusts_email,
            scopes,
        };
        admin.change(Request::Provider(ProviderCommand::Set(provider))).await?;
        let back = format!("https://MACHINE:{WEB_PORT}/api/v1/login/answer");
        done(
            format!("{issuer} can sign people in. Register the redirect URI {back}, for each machine."),
            Issuer { issuer },
        )
    }
}

/// Remove the identity provider; users then sign in by password only
#[derive(clap::Args)]
pub struct RemoveProvider {}

impl Action for RemoveProvider {
    const COMMAND: &str = "user provider rm";
    const RIGHT: &str = USERS;
    type Output = NoIssuer;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Provider(ProviderCommand::Remove)).await?;
        done("People sign in by password only.", NoIssuer { removed: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::users::{Group, User};

    fn roles(path: &str, role: &str) -> Vec<Grant> {
        vec![Grant { path: path.parse().unwrap(), role: role.parse().unwrap() }]
    }

    #[test]
    fn an_admin_cannot_lock_themselves_out() {
        let user = |grants, groups| User {
            password: Secret(String::new()),
            grants,
            groups,
            generation: 1,
            created: Timestamp(0),
            signed_out: Vec::new(),
        };
        let (ops, anna, ben) = ("ops".to_owned(), "anna".to_owned(), "ben".to_owned());
        let map = UserMap {
            users: [
                (anna.clone(), user(roles("/", "admin"), Vec::new())),
                (ben.clone(), user(roles("/", "viewer"), vec![ops.clone()])),
            ]
            .into_iter()
            .collect(),
            groups: [(ops.clone(), Group { grants: roles("/users", "admin") })].into_iter().collect(),
            ..UserMap::default()
        };
        let stays = |name: &str, change| stays_admin(map.clone(), name, &change);
        let demoted = |name: &String| UserCommand::Set {
            name: name.clone(),
            grants: Some(roles("/", "operator")),
            groups: None,
        };
        assert!(!stays("anna", demoted(&anna)));
        assert!(!stays("anna", UserCommand::Remove { name: anna.clone() }));
        assert!(stays("anna", UserCommand::Remove { name: ben.clone() }));
        // He is an admin by his group.
        assert!(stays("ben", demoted(&ben)));
        assert!(!stays("ben", UserCommand::SetGroup { name: ops.clone(), grants: roles("/", "viewer") }));
        assert!(!stays("ben", UserCommand::Set { name: ben, grants: None, groups: Some(Vec::new()) }));
        assert!(stays("anna", UserCommand::SetGroup { name: ops, grants: Vec::new() }));
    }

    #[test]
    fn the_commands_have_what_was_asked_for() {
        let call = crate::Call::<Set>::from_json(
            &serde_json::json!({"name": "ben", "role": ["viewer", "admin@/vms/a b"]}),
        );
        assert_eq!(call.unwrap().command, "cairn user set ben --role viewer --role 'admin@/vms/a b'");
    }

    #[test]
    fn roles_are_read_as_they_are_written() {
        for text in ["admin", "vm-operator@/vms/web-1", "viewer@/pools"] {
            assert_eq!(crate::document::users::Role::from(&parse_grant(text).unwrap()).to_string(), text);
        }
        for (text, says) in [("root", "invalid role 'root'"), ("admin@vms", "invalid path 'vms'")] {
            assert!(parse_grant(text).unwrap_err().starts_with(says), "{text}");
        }
    }
}
