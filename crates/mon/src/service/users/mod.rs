//! The service for users, groups and tokens of the API.

use super::draft::clip_to;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::rights::{Grant, Path};
use cairn_mon_api::users::{
    GRANTS_MAX, GROUPS_MAX, GROUPS_PER_USER_MAX, Group, NAME_LEN_MAX, PASSWORD_LEN_MAX, SIGN_IN_VALID_MS,
    SIGNED_OUT_MAX, TOKENS_MAX, Token, USERS_MAX, User, UserCommand, UserMap,
};
use cairn_mon_api::{Query, Reading, Reply};
use cairn_types::{SharedMap, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use thiserror::Error;

/// Hexadecimal digits of the key for tickets.
const TICKET_KEY_LEN: usize = 64;

/// The reason a request about users was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum Rejected {
    #[error("there is no {what} '{name}'; `cairn {what} ls` lists those that exist")]
    Missing { what: &'static str, name: String },
    #[error(
        "there is a {what} '{name}' already: use another name, or remove it first with `cairn {what} rm {name}`"
    )]
    Exists { what: &'static str, name: String },
    #[error(
        "invalid name: must have 1 to {NAME_LEN_MAX} letters, digits and characters of '-_.@+', and begin with a letter or digit"
    )]
    BadName,
    #[error("the password is not hashed by argon2id: use the same version of cairn on all machines")]
    BadPassword,
    #[error("invalid key for tickets: must have {TICKET_KEY_LEN} hexadecimal digits")]
    BadKey,
    #[error("the token has expired already: take a later time")]
    Expired,
    #[error(
        "group '{name}' has users, such as {user}: take them out first with `cairn user set {user} --no-groups`"
    )]
    GroupUsed { name: String, user: String },
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        let code = match rejected {
            Rejected::Missing { .. } => ErrorCode::NOENT,
            Rejected::Exists { .. } => ErrorCode::EXIST,
            Rejected::GroupUsed { .. } => ErrorCode::BUSY,
            Rejected::BadName | Rejected::BadPassword | Rejected::BadKey | Rejected::Expired => {
                ErrorCode::INVAL
            }
        };
        Refusal::OfService { code, why: rejected.to_string() }
    }
}

/// What a transaction changes about users. `None` removes an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsersChange {
    version: u64,
    ticket_key: Option<Secret>,
    users: BTreeMap<String, Option<User>>,
    groups: BTreeMap<String, Option<Group>>,
    tokens: BTreeMap<String, Option<Token>>,
}

impl Service for UserMap {
    type Draft = UserMap;
    type Change = UsersChange;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        UserMap::default()
    }

    fn absent() -> Option<Self> {
        Some(UserMap::default())
    }

    fn draft(&self) -> UserMap {
        self.clone()
    }

    fn changes(&self, next: UserMap, _: Timestamp) -> Option<UsersChange> {
        (self.version != next.version).then(|| UsersChange {
            version: next.version,
            users: changes(&self.users, &next.users),
            groups: changes(&self.groups, &next.groups),
            tokens: changes(&self.tokens, &next.tokens),
            ticket_key: next.ticket_key,
        })
    }

    fn apply(&mut self, change: &UsersChange) -> Result<(), ApplyError> {
        self.version = change.version;
        self.ticket_key = change.ticket_key.clone();
        set(&mut self.users, &change.users);
        set(&mut self.groups, &change.groups);
        set(&mut self.tokens, &change.tokens);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        match query {
            Query::Users => Some(Ok(Reading::Users(Some(self.hidden())))),
            Query::UsersToCheck(known) => {
                Some(Ok(Reading::Users((self.version != known).then(|| self.clone()))))
            }
            _ => None,
        }
    }
}

impl Command<UserMap> for UserCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, UserMap>) -> Result<Reply, Refusal> {
        let now = draft.now;
        let map = &mut *draft.next;
        // The number of this change. It is also the generation of sessions that may begin after it.
        let version = map.version + 1;
        match self {
            UserCommand::Create { name, password, grants, groups } => {
                check_new("user", name, map.users.contains_key(name), map.users.len(), USERS_MAX)?;
                check_password(password)?;
                check_grants(grants)?;
                check_groups(map, groups)?;
                let (password, grants, groups) = (password.clone(), grants.clone(), groups.clone());
                let user = User {
                    password,
                    grants,
                    groups,
                    generation: version,
                    created: now,
                    signed_out: Vec::new(),
                };
                map.users.insert(name.clone(), user);
            }
            UserCommand::Set { name, grants, groups } => {
                check_grants(grants.as_deref().unwrap_or_default())?;
                check_groups(map, groups.as_deref().unwrap_or_default())?;
                let user = user(map, name)?;
                user.grants = grants.clone().unwrap_or_else(|| user.grants.clone());
                user.groups = groups.clone().unwrap_or_else(|| user.groups.clone());
            }
            UserCommand::SetPassword { name, password } => {
                check_password(password)?;
                let user = user(map, name)?;
                (user.password, user.generation) = (password.clone(), version);
            }
            UserCommand::SignOut { name } => user(map, name)?.generation = version,
            UserCommand::EndSignIn((name, since)) => {
                let user = user(map, name)?;
                // The clocks of other machines may be behind.
                user.signed_out.retain(|other| other != since && now.since_ms(*other) < 2 * SIGN_IN_VALID_MS);
                user.signed_out.push(*since);
                if user.signed_out.len() > SIGNED_OUT_MAX {
                    (user.signed_out, user.generation) = (Vec::new(), version);
                }
            }
            UserCommand::Remove { name } => {
                map.users.remove(name).ok_or_else(|| missing("user", name))?;
            }
            UserCommand::SetGroup { name, grants } | UserCommand::CreateGroup((name, grants)) => {
                check_grants(grants)?;
                let exists = map.groups.contains_key(name);
                if !exists || matches!(self, UserCommand::CreateGroup(_)) {
                    check_new("group", name, exists, map.groups.len(), GROUPS_MAX)?;
                }
                map.groups.insert(name.clone(), Group { grants: grants.clone() });
            }
            UserCommand::RemoveGroup { name } => {
                *draft.work += map.users.len();
                if let Some((user, _)) = map.users.iter().find(|(_, user)| user.groups.contains(name)) {
                    let (name, user) = (name.clone(), user.clone());
                    return Err(Rejected::GroupUsed { name, user }.into());
                }
                map.groups.remove(name).ok_or_else(|| missing("group", name))?;
            }
            UserCommand::CreateToken { name, hash, grants, expires } => {
                check_new("token", name, map.tokens.contains_key(name), map.tokens.len(), TOKENS_MAX)?;
                check_grants(grants)?;
                if expires.is_some_and(|expires| expires <= now) {
                    return Err(Rejected::Expired.into());
                }
                let token = Token { hash: *hash, grants: grants.clone(), expires: *expires, created: now };
                map.tokens.insert(name.clone(), token);
            }
            UserCommand::RemoveToken { name } => {
                map.tokens.remove(name).ok_or_else(|| missing("token", name))?;
            }
            UserCommand::SetTicketKey { key } | UserCommand::ReplaceTicketKey(key) => {
                let is_valid = key.0.len() == TICKET_KEY_LEN && key.0.chars().all(|c| c.is_ascii_hexdigit());
                if !is_valid {
                    return Err(Rejected::BadKey.into());
                }
                if map.ticket_key.is_some() && matches!(self, UserCommand::SetTicketKey { .. }) {
                    // Another process was faster. All use its key.
                    return Ok(Reply::Done);
                }
                map.ticket_key = Some(key.clone());
            }
        }
        map.version = version;
        Ok(Reply::Done)
    }
}

/// Moves all roles on `/KIND/FROM` to another name, or removes them.
pub(super) fn move_roles(map: &mut UserMap, kind: &str, from: &str, to: Option<&str>) {
    fn edit<T: Clone>(
        holders: &mut SharedMap<String, T>,
        grants: fn(&mut T) -> &mut Vec<Grant>,
        moved: &impl Fn(&Grant) -> Option<Grant>,
    ) -> bool {
        let mut has_changed = false;
        for (name, holder) in &holders.clone() {
            let mut holder = holder.clone();
            let new: Vec<Grant> = grants(&mut holder).iter().filter_map(moved).collect();
            if new != *grants(&mut holder) {
                *grants(&mut holder) = new;
                holders.insert(name.clone(), holder);
                has_changed = true;
            }
        }
        has_changed
    }
    let Ok(from) = format!("/{kind}/{from}").parse::<Path>() else { return };
    let moved = |grant: &Grant| {
        if !from.contains(&grant.path) {
            return Some(grant.clone());
        }
        let below = grant.path.as_str().strip_prefix(from.as_str())?;
        Some(Grant { path: format!("/{kind}/{}{below}", to?).parse().ok()?, role: grant.role })
    };
    let has_changed = edit(&mut map.users, |user| &mut user.grants, &moved)
        | edit(&mut map.groups, |group| &mut group.grants, &moved)
        | edit(&mut map.tokens, |token| &mut token.grants, &moved);
    map.version += u64::from(has_changed);
}

fn missing(what: &'static str, name: &str) -> Rejected {
    Rejected::Missing { what, name: clip_to(name, NAME_LEN_MAX) }
}

fn user<'a>(map: &'a mut UserMap, name: &str) -> Result<&'a mut User, Refusal> {
    map.users.get_mut(name).ok_or_else(|| missing("user", name).into())
}

/// Checks whether there may be one more entry with this name.
fn check_new(
    what: &'static str,
    name: &str,
    exists: bool,
    count: usize,
    limit: usize,
) -> Result<(), Refusal> {
    // Some are e-mail addresses.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@' | '+');
    let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if name.len() > NAME_LEN_MAX || !begins_well || !name.chars().all(is_plain) {
        return Err(Rejected::BadName.into());
    }
    if exists {
        return Err(Rejected::Exists { what, name: name.to_owned() }.into());
    }
    let what = match what {
        "user" => "users",
        "group" => "groups",
        _ => "tokens",
    };
    if count < limit { Ok(()) } else { Err(Refusal::TooMany { what, limit }) }
}

fn check_password(password: &Secret) -> Result<(), Refusal> {
    let is_hash = password.0.starts_with("$argon2id$") && password.0.len() <= PASSWORD_LEN_MAX;
    if is_hash { Ok(()) } else { Err(Rejected::BadPassword.into()) }
}

fn check_grants(grants: &[Grant]) -> Result<(), Refusal> {
    if grants.len() > GRANTS_MAX {
        Err(Refusal::TooMany { what: "roles", limit: GRANTS_MAX })
    } else {
        Ok(())
    }
}

fn check_groups(map: &UserMap, groups: &[String]) -> Result<(), Refusal> {
    if groups.len() > GROUPS_PER_USER_MAX {
        return Err(Refusal::TooMany { what: "groups of a user", limit: GROUPS_PER_USER_MAX });
    }
    match groups.iter().find(|group| !map.groups.contains_key(*group)) {
        Some(group) => Err(missing("group", group).into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
