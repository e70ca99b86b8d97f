//! Users, groups and tokens, without their secrets.

use cairn_mon_api::rights;
use cairn_mon_api::users::UserMap;
use cairn_types::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// A role, and the part of the cluster for which it counts.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// The part, such as `/`, `/pools/vms` or `/vms/web-1`.
    #[schema(value_type = String, example = "/")]
    pub path: rights::Path,
    /// `viewer`, `vm-operator`, `operator` or `admin`.
    #[schema(value_type = String, example = "viewer")]
    pub role: rights::Role,
}

impl From<&rights::Grant> for Role {
    fn from(grant: &rights::Grant) -> Role {
        Role { path: grant.path.clone(), role: grant.role }
    }
}

impl From<Role> for rights::Grant {
    fn from(role: Role) -> rights::Grant {
        rights::Grant { path: role.path, role: role.role }
    }
}

/// As the commands read it: `viewer@/pools/vms`, or `viewer` for everything.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "/" => write!(f, "{}", self.role),
            path => write!(f, "{}@{path}", self.role),
        }
    }
}

/// Someone who signs in.
#[derive(Debug, Serialize, ToSchema)]
pub struct User {
    /// Name of the user.
    pub name: String,
    /// Own roles.
    pub roles: Vec<Role>,
    /// Groups whose roles they have as well.
    pub groups: Vec<String>,
    /// When they were created, in milliseconds since 1970.
    #[schema(value_type = u64)]
    pub created_ms: Timestamp,
}

/// Users with common roles.
#[derive(Debug, Serialize, ToSchema)]
pub struct Group {
    /// Name of the group.
    pub name: String,
    /// Roles of each of its users.
    pub roles: Vec<Role>,
    /// Names of its users.
    pub users: Vec<String>,
}

/// What a program shows instead of a password.
#[derive(Debug, Serialize, ToSchema)]
pub struct Token {
    /// Name of the token.
    pub name: String,
    /// What it may do.
    pub roles: Vec<Role>,
    /// Time from which on it is refused, in milliseconds since 1970.
    #[schema(value_type = Option<u64>)]
    pub expires_ms: Option<Timestamp>,
    /// When it was created, in milliseconds since 1970.
    #[schema(value_type = u64)]
    pub created_ms: Timestamp,
}

fn roles(grants: &[rights::Grant]) -> Vec<Role> {
    grants.iter().map(Role::from).collect()
}

/// All users.
pub fn users(map: &UserMap) -> Vec<User> {
    let user = |(name, user): (&String, &cairn_mon_api::users::User)| User {
        name: name.clone(),
        roles: roles(&user.grants),
        groups: user.groups.clone(),
        created_ms: user.created,
    };
    map.users.iter().map(user).collect()
}

/// All groups.
pub fn groups(map: &UserMap) -> Vec<Group> {
    let users = |group: &String| {
        let users = map.users.iter().filter(|(_, user)| user.groups.contains(group));
        users.map(|(name, _)| name.clone()).collect()
    };
    let groups = map.groups.iter();
    groups
        .map(|(name, group)| Group { name: name.clone(), roles: roles(&group.grants), users: users(name) })
        .collect()
}

/// All tokens.
pub fn tokens(map: &UserMap) -> Vec<Token> {
    let token = |(name, token): (&String, &cairn_mon_api::users::Token)| Token {
        name: name.clone(),
        roles: roles(&token.grants),
        expires_ms: token.expires,
        created_ms: token.created,
    };
    map.tokens.iter().map(token).collect()
}
