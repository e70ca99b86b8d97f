//! People who use the page and the API, and tokens for programs. The monitors keep them. The processes of the mgrs
//! check passwords and tokens.

use crate::notices::Secret;
use crate::rights::Grant;
use cairn_types::{Level, SharedMap, Since, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Most users. With the limits below, all of them fit into one message.
pub const USERS_MAX: usize = 512;
/// Most groups.
pub const GROUPS_MAX: usize = 64;
/// Most tokens.
pub const TOKENS_MAX: usize = 512;
/// Most roles of a user, a group or a token.
pub const GRANTS_MAX: usize = 8;
/// Most groups of a user.
pub const GROUPS_PER_USER_MAX: usize = 8;
/// Length of a name in bytes.
pub const NAME_LEN_MAX: usize = 64;
/// Length of the hash of a password in bytes.
pub const PASSWORD_LEN_MAX: usize = 256;
/// Time for which a sign-in is valid: a working day with some room.
pub const SIGN_IN_VALID_MS: u64 = 12 * 3_600_000;
/// Most ended sign-ins that are kept for a user. One more ends all of theirs.
pub const SIGNED_OUT_MAX: usize = 32;

/// Someone who signs in with a password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// Hash of the password by argon2id, in the format of PHC strings.
    pub password: Secret,
    /// Own roles.
    pub grants: Vec<Grant>,
    /// Groups whose roles they have as well.
    pub groups: Vec<String>,
    /// Number of the last change that ends all sessions. It is never reused, also not by a later user of the
    /// same name.
    pub generation: u64,
    /// Time at which the user was created.
    pub created: Timestamp,
    /// The sign-ins that have ended early, by the times at which they began.
    #[serde(default, with = "Since::<4>")]
    pub signed_out: Vec<Timestamp>,
}

/// Users with common roles.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Group {
    /// Roles of each of them.
    pub grants: Vec<Grant>,
}

/// SHA-256 of a token's secret. The secret is random, so nobody can find it by trying.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenHash(pub [u8; 32]);

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hash)")
    }
}

/// What a program shows instead of a password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// Hash of its secret.
    pub hash: TokenHash,
    /// What it may do.
    pub grants: Vec<Grant>,
    /// Time from which on it is refused.
    pub expires: Option<Timestamp>,
    /// Time at which it was created.
    pub created: Timestamp,
}

/// All users, groups and tokens.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UserMap {
    /// Version of the map. It increases with every change.
    pub version: u64,
    /// Signs the tickets of those who have signed in. The first process that checks passwords draws it.
    pub ticket_key: Option<Secret>,
    pub users: SharedMap<String, User>,
    pub groups: SharedMap<String, Group>,
    pub tokens: SharedMap<String, Token>,
}

impl UserMap {
    /// Returns a copy without secrets.
    pub fn hidden(&self) -> UserMap {
        let user = |(name, user): (&String, &User)| {
            (name.clone(), User { password: Secret(String::new()), ..user.clone() })
        };
        let token = |(name, token): (&String, &Token)| {
            (name.clone(), Token { hash: TokenHash::default(), ..token.clone() })
        };
        UserMap {
            ticket_key: None,
            users: self.users.iter().map(user).collect(),
            tokens: self.tokens.iter().map(token).collect(),
            ..self.clone()
        }
    }

    /// All roles of a user.
    pub fn grants(&self, user: &User) -> Vec<Grant> {
        let groups = user.groups.iter().filter_map(|name| self.groups.get(name));
        user.grants.iter().chain(groups.flat_map(|group| &group.grants)).cloned().collect()
    }
}

/// A change to users, groups and tokens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UserCommand {
    /// Adds a user.
    Create {
        name: String,
        /// Hash of the password.
        password: Secret,
        /// Own roles.
        grants: Vec<Grant>,
        /// Groups that exist.
        groups: Vec<String>,
    },
    /// Replaces the roles or the groups of a user.
    Set {
        name: String,
        /// New roles. `None` keeps those that they have.
        grants: Option<Vec<Grant>>,
        /// New groups. `None` keeps those that they have.
        groups: Option<Vec<String>>,
    },
    /// Replaces a password, and ends all sessions of the user.
    SetPassword {
        name: String,
        /// Hash of the new password.
        password: Secret,
    },
    /// Ends all sessions of a user.
    SignOut { name: String },
    /// Removes a user, and ends all their sessions.
    Remove { name: String },
    /// Adds a group, or replaces its roles.
    SetGroup {
        /// Name of the group.
        name: String,
        /// New roles.
        grants: Vec<Grant>,
    },
    /// Removes a group without users.
    RemoveGroup {
        /// Name of the group.
        name: String,
    },
    /// Adds a token.
    CreateToken {
        /// Name of the token.
        name: String,
        /// Hash of its secret.
        hash: TokenHash,
        /// What it may do.
        grants: Vec<Grant>,
        /// Time from which on it is refused.
        expires: Option<Timestamp>,
    },
    RemoveToken {
        /// Name of the token.
        name: String,
    },
    /// Sets the key for tickets, if there is none.
    SetTicketKey {
        /// 32 random bytes in hexadecimal digits.
        key: Secret,
    },
    /// Replaces the key for tickets with 32 random bytes in hexadecimal digits, which ends all sessions.
    #[serde(with = "VariantSince::<3>")]
    ReplaceTicketKey(Secret),
    /// Adds a group with these roles. It must not exist.
    #[serde(with = "VariantSince::<4>")]
    CreateGroup((String, Vec<Grant>)),
    /// Ends the sign-in of this user that began at this time.
    #[serde(with = "VariantSince::<4>")]
    EndSignIn((String, Timestamp)),
}

impl UserCommand {
    /// The level that has [`UserCommand::CreateGroup`].
    pub const CREATE_GROUP_LEVEL: Level = Level(4);
    /// The level that has [`UserCommand::EndSignIn`].
    pub const END_SIGN_IN_LEVEL: Level = Level(4);
}
