//! Notices: what the cluster tells people and other programs by mail and webhook. The monitors keep the targets, and
//! each notice until all of them have it. The active mgr decides what is sent, and sends it.

use cairn_ha::{Incarnation, VmName};
use cairn_types::{EntityName, HealthCode, HostName, Severity, SharedMap, Since, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use thiserror::Error;

/// Most targets.
pub const TARGETS_MAX: usize = 16;
/// Length of the name of a target in bytes.
pub const TARGET_NAME_LEN_MAX: usize = 64;
/// Most recipients of a mail.
pub const RECIPIENTS_MAX: usize = 16;
/// Length of an address, a user name or a secret in bytes.
pub const ADDRESS_LEN_MAX: usize = 2048;
/// Most notices that are kept for targets that cannot be reached. The oldest are lost first.
pub const NOTICES_MAX: usize = 16;
/// Most events in a notice.
pub const EVENTS_MAX: usize = 256;
/// Most steps in the timelines of a notice.
pub const STEPS_MAX: usize = 256;
/// Length of a text in an event in bytes.
pub const EVENT_TEXT_LEN_MAX: usize = 512;

/// Text that is not shown to anybody, and not written to logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// How a connection to a mail server is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Encryption {
    /// From its second message on. The usual way, on port 587.
    StartTls,
    /// From the start, on port 465.
    Tls,
    /// Not at all, on port 25. For a server on the same machine.
    None,
}

/// What a webhook gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Payload {
    /// cairn's own document.
    Json,
    /// A message for an incoming webhook of Slack.
    Slack,
    /// A message for Discord.
    Discord,
    /// An Adaptive Card for a workflow of Microsoft Teams.
    Teams,
    /// Plain text for a topic of ntfy.
    Ntfy,
}

/// Where notices go.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Address {
    Mail {
        /// The recipients.
        to: Vec<String>,
        /// The sender.
        from: String,
        /// Host name or address of the mail server.
        server: String,
        /// Port of the mail server.
        port: u16,
        /// Protection of the connection.
        encryption: Encryption,
        /// User name and password, if the server wants them.
        login: Option<(String, Secret)>,
    },
    /// As an HTTP POST with a JSON document.
    Webhook {
        /// The address. It often has a secret in it.
        url: Secret,
        /// Sent as `Authorization: Bearer …`.
        token: Option<Secret>,
        /// `None` if the URL decides.
        #[serde(default, with = "Since::<2>")]
        payload: Option<Payload>,
    },
}

/// The reason why an address cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum AddressError {
    /// Something is missing, too long, or has control characters.
    #[error("invalid {what}")]
    Invalid {
        /// The part that is invalid.
        what: &'static str,
    },
    /// Others could read the secret.
    #[error("a password or token needs an encrypted connection, except to this machine (127.0.0.1)")]
    Unprotected,
}

impl Address {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), AddressError> {
        let fits =
            |text: &str| (1..=ADDRESS_LEN_MAX).contains(&text.len()) && !text.contains(char::is_control);
        let check =
            |what, is_valid: bool| if is_valid { Ok(()) } else { Err(AddressError::Invalid { what }) };
        let (host, is_encrypted, has_secret) = match self {
            Address::Mail { to, from, server, encryption, login, .. } => {
                let is_mail = |text: &String| fits(text) && text.contains('@');
                check("recipients", (1..=RECIPIENTS_MAX).contains(&to.len()) && to.iter().all(is_mail))?;
                check("sender", is_mail(from))?;
                check("mail server", fits(server))?;
                if let Some((user, password)) = login {
                    check("user name or password", fits(user) && fits(&password.0))?;
                }
                (server.as_str(), *encryption != Encryption::None, login.is_some())
            }
            Address::Webhook { url, token, .. } => {
                let (scheme, rest) = url.0.split_once("://").unwrap_or_default();
                check("URL: it begins with https://", fits(&url.0) && ["http", "https"].contains(&scheme))?;
                check("token", token.as_ref().is_none_or(|token| fits(&token.0)))?;
                let host = rest
                    .split(['/', '?', '#'])
                    .next()
                    .and_then(|host| host.rsplit('@').next())
                    .unwrap_or_default();
                let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
                (host, scheme == "https", token.is_some())
            }
        };
        let is_here = ["localhost", "127.0.0.1", "::1", "[::1]"].contains(&host);
        if has_secret && !is_encrypted && !is_here { Err(AddressError::Unprotected) } else { Ok(()) }
    }

    /// Returns the address without its secrets.
    pub fn hidden(&self) -> Address {
        let none = || Secret(String::new());
        match self.clone() {
            Address::Mail { to, from, server, port, encryption, login } => {
                let login = login.map(|(user, _)| (user, none()));
                Address::Mail { to, from, server, port, encryption, login }
            }
            Address::Webhook { url: Secret(url), token, payload } => {
                let host_at = url.find("://").map_or(0, |at| at + 3);
                let path_at = url[host_at..].find(['/', '?', '#']).map_or(url.len(), |at| host_at + at);
                // A name and password may come before the host.
                let host = url[host_at..path_at].rsplit('@').next().unwrap_or_default();
                let rest = if url.len() > path_at + 1 { "/…" } else { "" };
                let url = Secret(format!("{}{host}{rest}", &url[..host_at]));
                Address::Webhook { url, token: token.map(|_| none()), payload }
            }
        }
    }
}

/// Failed attempts to send to a target, since the last one that succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// Time of the first of them.
    pub since: Timestamp,
    /// Time of the last of them.
    pub last: Timestamp,
    /// Their number since the last test.
    pub tries: u32,
    /// Reason of the last of them.
    pub why: String,
}

/// Someone who gets notices.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Target {
    /// Where it is.
    pub address: Address,
    /// The newest notice that it has.
    pub has: u64,
    /// Time at which it got that.
    pub sent_at: Option<Timestamp>,
    /// Notices that it should have got, and that are no longer kept.
    pub lost: u32,
    /// Why it does not get the next one.
    pub failure: Option<Failure>,
}

impl Target {
    /// Returns a target that has got nothing yet.
    pub fn new(address: Address) -> Target {
        Target { address, has: 0, sent_at: None, lost: 0, failure: None }
    }
}

/// How bad a failed health check is. The order is that of importance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Level {
    pub severity: Severity,
    /// Number of machines, daemons, VMs or certificates that it is about. 1 for other checks.
    pub count: u64,
}

/// Something that a notice tells.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NoticeEvent {
    /// A health check fails, or has become better or worse.
    Health {
        /// The check.
        code: HealthCode,
        /// How bad it is. `None` if it no longer fails.
        level: Option<Level>,
        /// The problem in one line, or what it was.
        summary: String,
        /// What to do next.
        next_step: String,
    },
    /// A VM failed, and runs again.
    Failover {
        vm: VmName,
        incarnation: Incarnation,
        /// Its machine.
        node: HostName,
        /// Time from the failure until it ran again.
        took_ms: u64,
        /// What happened, as `cairn vm why` shows it. Empty if the notice has many of them.
        timeline: Vec<(Timestamp, String)>,
    },
    /// Somebody wants to see whether notices arrive.
    Test {
        /// Who asked for it.
        asked_by: EntityName,
    },
    /// The monitors do not answer a mgr, or do so again.
    #[serde(with = "VariantSince::<2>")]
    Quorum(QuorumEvent),
}

/// The loss or the return of the quorum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuorumEvent {
    /// The mgr that reports it.
    pub mgr: EntityName,
    /// Time of its first query without an answer.
    pub lost_at: Timestamp,
    /// False if the quorum is back.
    pub is_lost: bool,
}

/// Events that are sent together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Notice {
    /// Time of its creation.
    pub at: Timestamp,
    /// The only target that gets it. `None` for all.
    pub only: Option<String>,
    /// What it tells.
    pub events: Vec<NoticeEvent>,
}

/// The targets, and what they have been told.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NoticeMap {
    /// Number of the newest notice. Numbers are never reused, so that a notice that comes twice can be recognized.
    pub last_id: u64,
    /// Time since which there are targets. What happened before is not told.
    pub since: Timestamp,
    pub targets: SharedMap<String, Target>,
    /// Notices that a target does not have yet, by number.
    pub notices: SharedMap<u64, Notice>,
    /// The failed health checks that have been told.
    pub told: BTreeMap<HealthCode, Level>,
    /// The newest incarnation of each VM whose failover has been told.
    pub failovers: SharedMap<VmName, Incarnation>,
    /// Times of the notices within the last hour, at most [`NOTICES_MAX`].
    pub recent: Vec<Timestamp>,
}

impl NoticeMap {
    /// Returns the notices that a target does not have yet, oldest first.
    pub fn waiting<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (u64, &'a Notice)> {
        let has = self.targets.get(name).map_or(u64::MAX, |target| target.has);
        let waits = move |(id, notice): &(&u64, &Notice)| {
            **id > has && notice.only.as_deref().is_none_or(|only| only == name)
        };
        self.notices.iter().filter(waits).map(|(id, notice)| (*id, notice))
    }

    /// Returns the targets alone, as if they had all notices up to this one.
    pub fn without_notices(&self, last_id: u64) -> NoticeMap {
        let reset = |(name, target): (&String, &Target)| {
            (name.clone(), Target { has: last_id, ..Target::new(target.address.clone()) })
        };
        NoticeMap { last_id, targets: self.targets.iter().map(reset).collect(), ..NoticeMap::default() }
    }

    /// Returns a copy without secrets.
    pub fn hidden(&self) -> NoticeMap {
        let hide = |(name, target): (&String, &Target)| {
            (name.clone(), Target { address: target.address.hidden(), ..target.clone() })
        };
        NoticeMap { targets: self.targets.iter().map(hide).collect(), ..self.clone() }
    }
}

/// A change to targets or notices.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NoticeCommand {
    /// Adds a target.
    Add {
        /// Name of the target.
        name: String,
        /// Where it is.
        address: Address,
    },
    /// Removes a target.
    Remove {
        /// Name of the target.
        name: String,
    },
    /// Sends a target a notice that tells nothing else.
    Test {
        /// Name of the target.
        name: String,
        /// Who asks for it.
        asked_by: EntityName,
    },
    /// Keeps a notice until all targets have it. Only the active mgr asks for this and what follows.
    Record {
        /// Name of the mgr without `mgr.`.
        mgr: String,
        /// The newest notice that it knows. If there is a newer one, the request is rejected.
        after: u64,
        /// What the notice tells.
        events: Vec<NoticeEvent>,
    },
    /// A target has a notice, and all earlier ones.
    Sent {
        /// Name of the mgr without `mgr.`.
        mgr: String,
        /// Name of the target.
        name: String,
        /// Number of the notice.
        id: u64,
    },
    /// A target could not be reached.
    Failed {
        /// Name of the mgr without `mgr.`.
        mgr: String,
        /// Name of the target.
        name: String,
        /// The reason.
        why: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail(encryption: Encryption, server: &str, login: bool) -> Address {
        Address::Mail {
            to: vec!["ops@example.com".to_owned()],
            from: "cairn@example.com".to_owned(),
            server: server.to_owned(),
            port: 25,
            encryption,
            login: login.then(|| ("ops".to_owned(), Secret("hunter2".to_owned()))),
        }
    }

    fn webhook(url: &str, token: bool) -> Address {
        Address::Webhook {
            url: Secret(url.to_owned()),
            token: token.then(|| Secret("hunter2".to_owned())),
            payload: None,
        }
    }

    #[test]
    fn secrets_are_sent_only_where_others_cannot_read_them() {
        for (address, is_valid) in [
            (mail(Encryption::StartTls, "mx.example.com", true), true),
            (mail(Encryption::None, "mx.example.com", true), false),
            (mail(Encryption::None, "mx.example.com", false), true),
            (mail(Encryption::None, "127.0.0.1", true), true),
            (webhook("https://example.com/x", true), true),
            (webhook("http://example.com/x", true), false),
            (webhook("http://127.0.0.1:80/x", true), true),
            (webhook("http://127.0.0.1.example.com/x", true), false),
            (webhook("ftp://example.com/x", false), false),
            (webhook("example.com", false), false),
        ] {
            assert_eq!(address.check().is_ok(), is_valid, "{address:?}");
        }
    }

    #[test]
    fn secrets_are_hidden() {
        let address = mail(Encryption::Tls, "mx.example.com", true);
        assert!(!format!("{address:?}").contains("hunter2"));
        assert!(
            matches!(address.hidden(), Address::Mail { login: Some((_, Secret(none))), .. } if none.is_empty())
        );
        for (url, shown) in [
            ("https://hooks.example.com/services/T0/hunter2", "https://hooks.example.com/…"),
            ("https://example.com?key=hunter2", "https://example.com/…"),
            ("https://me:hunter2@example.com:8443/", "https://example.com:8443"),
            ("http://127.0.0.1:9000", "http://127.0.0.1:9000"),
        ] {
            assert_eq!(
                webhook(url, true).hidden(),
                Address::Webhook {
                    url: Secret(shown.to_owned()),
                    token: Some(Secret(String::new())),
                    payload: None
                }
            );
        }
    }
}
