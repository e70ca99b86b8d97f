//! What people may see and change: roles, each for a part of the cluster.
//!
//! Parts are named by paths: `/` is everything, `/pools/vms` one pool, `/vms/web-1` one VM. A role on a path
//! counts for all paths below it.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// What a request does to a part of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Right {
    /// It reads.
    View,
    /// It changes something.
    Change,
}

/// What a person may do on a path and below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Sees everything except users.
    Viewer,
    /// Also changes VMs.
    VmOperator,
    /// Also changes everything except users.
    Operator,
    /// May do everything.
    Admin,
}

impl Role {
    /// All roles, the least powerful one first.
    pub const ALL: [Role; 4] = [Role::Viewer, Role::VmOperator, Role::Operator, Role::Admin];

    /// The name for people.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::VmOperator => "vm-operator",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }

    /// Whether the role includes a right on a path. The path must be within the role's own.
    fn includes(self, right: Right, path: &Path) -> bool {
        match (self, right, path.kind()) {
            (Role::Admin, _, _) => true,
            (_, _, Some(USERS)) => false,
            (_, Right::View, _) | (Role::Operator, _, _) => true,
            (Role::VmOperator, Right::Change, kind) => kind == Some(VMS),
            (Role::Viewer, Right::Change, _) => false,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Role, String> {
        let names = Role::ALL.map(Role::as_str).join(", ");
        let found = Role::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or_else(|| format!("invalid role '{text}': must be one of {names}"))
    }
}

/// Path of VMs.
const VMS: &str = "vms";
/// Path of users, groups and tokens.
const USERS: &str = "users";
/// The kinds of parts, and whether a role can be given for a single one.
const KINDS: [(&str, bool); 7] = [
    ("pools", true),
    (VMS, true),
    ("nodes", true),
    ("osds", false),
    ("tasks", false),
    ("settings", false),
    (USERS, false),
];

/// Names a part of the cluster, such as `/`, `/pools/vms` or `/vms/web-1`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Path(String);

impl Path {
    /// Longest path, in bytes.
    pub const LEN_MAX: usize = 256;

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The first part: `vms` of `/vms/web-1`.
    fn kind(&self) -> Option<&str> {
        self.0.split('/').nth(1).filter(|kind| !kind.is_empty())
    }

    /// Refuses a path on which a role would have no effect, such as `/pool/vms`. The part need not exist yet.
    pub fn check_known(&self) -> Result<(), String> {
        let Some(kind) = self.kind() else { return Ok(()) };
        let typed = kind.to_ascii_lowercase();
        let is_meant = |known: &str| known.trim_end_matches('s') == typed.trim_end_matches('s');
        let Some((kind, has_parts)) = KINDS.into_iter().find(|(known, _)| is_meant(known)) else {
            let all =
                KINDS.map(|(kind, has_parts)| format!("/{kind}{}", if has_parts { "[/NAME]" } else { "" }));
            return Err(format!("invalid path '{self}': must be / or one of {}", all.join(", ")));
        };
        let meant = match self.0.split('/').nth(2).filter(|_| has_parts) {
            Some(name) => format!("/{kind}/{name}"),
            None => format!("/{kind}"),
        };
        if meant == self.0 {
            Ok(())
        } else {
            Err(format!("invalid path '{self}': no role counts there; did you mean {meant}?"))
        }
    }

    /// Whether `other` is this path or below it.
    pub fn contains(&self, other: &Path) -> bool {
        let rest = other.0.strip_prefix(self.0.trim_end_matches('/'));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Path {
    type Err = String;

    fn from_str(text: &str) -> Result<Path, String> {
        text.to_owned().try_into()
    }
}

impl TryFrom<String> for Path {
    type Error = String;

    fn try_from(text: String) -> Result<Path, String> {
        let has_parts = |parts: &str| parts.is_empty() || parts.split('/').all(|part| !part.is_empty());
        if text.strip_prefix('/').is_some_and(has_parts)
            && text.len() <= Path::LEN_MAX
            && !text.contains(char::is_control)
        {
            Ok(Path(text))
        } else {
            Err(format!(
                "invalid path '{}': must be such as /, /pools/vms or /vms/web-1",
                text.escape_default().take(Path::LEN_MAX).collect::<String>()
            ))
        }
    }
}

impl From<Path> for String {
    fn from(path: Path) -> String {
        path.0
    }
}

/// A role on a path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The part of the cluster.
    pub path: Path,
    /// What may be done there.
    pub role: Role,
}

impl Grant {
    /// Every right.
    pub fn everything() -> Grant {
        Grant { path: Path("/".to_owned()), role: Role::Admin }
    }

    pub fn includes(&self, right: Right, path: &Path) -> bool {
        self.path.contains(path) && self.role.includes(right, path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may(path: &str, role: Role, right: Right, on: &str) -> bool {
        Grant { path: path.parse().unwrap(), role }.includes(right, &on.parse().unwrap())
    }

    #[test]
    fn a_role_counts_on_its_path_and_below() {
        for (path, on, is_below) in [
            ("/", "/", true),
            ("/", "/vms/web-1", true),
            ("/vms", "/vms/web-1", true),
            ("/vms/web-1", "/vms/web-1", true),
            ("/vms/web-1", "/vms/web-10", false),
            ("/vms/web-1", "/vms", false),
            ("/vms/web-1", "/", false),
            ("/pools", "/vms", false),
        ] {
            assert_eq!(may(path, Role::Admin, Right::Change, on), is_below, "{path} {on}");
            assert_eq!(may(path, Role::Viewer, Right::View, on), is_below, "{path} {on}");
        }
    }

    #[test]
    fn each_role_may_do_more_than_the_one_before() {
        let changes =
            |role| ["/vms/a", "/pools/a", "/", "/users"].map(|on| may("/", role, Right::Change, on));
        assert_eq!(changes(Role::Viewer), [false, false, false, false]);
        assert_eq!(changes(Role::VmOperator), [true, false, false, false]);
        assert_eq!(changes(Role::Operator), [true, true, true, false]);
        assert_eq!(changes(Role::Admin), [true, true, true, true]);
        assert!(!may("/", Role::Operator, Right::View, "/users"));
        for role in Role::ALL {
            assert_eq!(role.as_str().parse(), Ok(role));
        }
    }

    #[test]
    fn a_typo_loads_but_is_not_known() {
        let check = |text: &str| text.parse::<Path>().unwrap().check_known();
        for text in
            ["/", "/pools", "/pools/vms", "/vms/web", "/nodes/n1", "/osds", "/tasks", "/users", "/settings"]
        {
            assert_eq!(check(text), Ok(()));
        }
        for (text, hint) in [
            ("/pool/vms", "mean /pools/vms?"),
            ("/VM/Web", "mean /vms/Web?"),
            ("/pools/vms/disk", "mean /pools/vms?"),
            ("/osds/3", "mean /osds?"),
            ("/machines/n1", "/nodes[/NAME]"),
        ] {
            assert!(check(text).unwrap_err().contains(hint), "{text}");
        }
    }

    #[test]
    fn a_path_that_names_nothing_is_refused() {
        for text in ["", "vms", "//", "/vms/", "/vms//a", "/a\nb", &format!("/{}", "a".repeat(256))] {
            assert!(text.parse::<Path>().unwrap_err().starts_with("invalid path '"), "{text:?}");
        }
    }
}
