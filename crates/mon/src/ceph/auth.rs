//! `ceph auth`: keys with the capabilities of Ceph's guides for RBD.

use super::commands::{Arguments, Outcome, Output};
use super::pools::recorded;
use super::{Facts, Stop, refuse};
use cairn_ceph::cephx::key_text;
use cairn_ceph::namespaces::{grants_of, rights_of};
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_mon_api::{AuthCommand, Hypervisor, PoolGrant, Request};
use cairn_types::{AuthKey, EntityKind, EntityName, KeyHash, PoolAccess, Rights, ShellWord, Timestamp};
use cairn_wire::ErrorCode;
use serde_json::{Map, Value, json};

fn client(arguments: &Arguments) -> Result<EntityName, Stop> {
    let name =
        arguments.text("entity")?.parse().ok().filter(|name: &EntityName| name.kind() == EntityKind::Client);
    name.ok_or_else(|| refuse(ErrorCode::INVAL, "the name must be that of a client, such as client.cinder"))
}

fn may_read_keys(facts: Facts<'_>, is_own: bool) -> Result<(), Stop> {
    match (facts.rights.is_operator() || is_own, facts.peer.is_secure) {
        (false, _) => Err(refuse(ErrorCode::ACCES, "this needs an operator's key")),
        (_, false) => Err(refuse(ErrorCode::ACCES, "keys are sent only with ms_mon_client_mode = secure")),
        _ => Ok(()),
    }
}

fn newest_key(facts: Facts<'_>, name: &EntityName) -> Result<Key, Stop> {
    let missing = || refuse(ErrorCode::NOENT, format!("failed to find {name} in keyring"));
    facts.services.osd.cephx_keys_of(name).pop().map(|(_, key)| key).ok_or_else(missing)
}

fn unsupported(service: &str, text: &str) -> Stop {
    let shown: String = format!("{service} {}", text.trim()).escape_debug().take(120).collect();
    let why = format!(
        "cairn does not have the capability '{shown}': use mon 'profile rbd' and osd 'profile rbd[-read-only] \
         pool=POOL [namespace=NAME]', or `cairn auth create`"
    );
    refuse(ErrorCode::INVAL, why)
}

/// Reads `profile rbd[-read-only] [pool=POOL [namespace=NAME]]`.
fn profile(text: &str) -> Option<(PoolAccess, Option<&str>, Option<&str>)> {
    let words = text.split([' ', '\t', '\n', '=']).filter(|word| !word.is_empty());
    let words: Vec<&str> = words.map(|word| word.trim_matches(['"', '\''])).collect();
    let (access, rest) = match words.strip_prefix(&["allow"]).unwrap_or(&words) {
        ["profile", "rbd", rest @ ..] => (PoolAccess::Write, rest),
        ["profile", "rbd-read-only", rest @ ..] => (PoolAccess::Read, rest),
        _ => return None,
    };
    match *rest {
        [] => Some((access, None, None)),
        ["pool", pool] => Some((access, Some(pool), None)),
        // A star would be a pattern in Ceph.
        ["pool", pool, "namespace", name] if !name.ends_with('*') => Some((access, Some(pool), Some(name))),
        _ => None,
    }
}

/// Reads pairs of a service and its capabilities. Those for monitors and mgrs follow from those for OSDs.
fn parse(facts: Facts<'_>, words: &[&str]) -> Result<Vec<PoolGrant>, Stop> {
    let mut grants = Vec::new();
    for pair in words.chunks(2) {
        let [service, texts] = *pair else { return Err(unsupported(pair[0], "")) };
        for text in texts.split([',', ';']) {
            match (service, profile(text)) {
                ("mon", Some((_, None, _))) | ("mgr", Some(_)) => {}
                ("osd", Some((access, Some(pool), namespace))) => {
                    grants.push(PoolGrant {
                        pool: facts.pool(pool)?.0,
                        namespace: namespace.map(Into::into),
                        access,
                    });
                }
                _ => return Err(unsupported(service, text)),
            }
        }
    }
    if grants.is_empty() {
        Err(refuse(ErrorCode::INVAL, "a key needs a pool: add osd 'profile rbd pool=POOL'"))
    } else {
        Ok(grants)
    }
}

fn capabilities(facts: Facts<'_>, name: &EntityName) -> Vec<(&'static str, String)> {
    let Some(entity) = facts.map().auth.get(name) else { return Vec::new() };
    let grants = grants_of(&entity.rights, facts.services.osd.namespace_grants.get(name));
    let each = grants.iter().filter_map(|PoolGrant { pool, namespace, access }| {
        let profile = if *access == PoolAccess::Write { "rbd" } else { "rbd-read-only" };
        let namespace = namespace.as_ref().map_or(String::new(), |name| format!(" namespace={name}"));
        Some(format!("profile {profile} pool={}{namespace}", facts.map().pools.get(pool)?.name))
    });
    let pools = Vec::from_iter(each).join(", ");
    match &entity.rights {
        Rights::Hypervisor { .. } => {
            vec![("mgr", pools.clone()), ("mon", "profile rbd".into()), ("osd", pools)]
        }
        Rights::Operator | Rights::Machine => ["mgr", "mon", "osd"].map(|it| (it, "allow *".into())).into(),
        Rights::Monitoring | Rights::Daemon { .. } => vec![("mon", "allow r".into())],
    }
}

fn document(name: &EntityName, key: &Key, caps: Vec<(&str, String)>) -> Value {
    let caps = Map::from_iter(caps.into_iter().map(|(service, text)| (service.to_owned(), text.into())));
    json!({ "entity": name, "key": key_text(key), "caps": caps })
}

pub fn get(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    may_read_keys(facts, false)?;
    let name = client(arguments)?;
    let (key, caps) = (newest_key(facts, &name)?, capabilities(facts, &name));
    let lines: String =
        caps.iter().map(|(service, text)| format!("\tcaps {service} = \"{text}\"\n")).collect();
    Ok(Output::Print(cairn_ceph::cephx::keyring(&name, &key) + &lines, json!([document(&name, &key, caps)])))
}

pub fn key(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let (name, caller) = (client(arguments)?, &facts.peer.client);
    may_read_keys(facts, name == caller.name)?;
    // A key that is being replaced must not reveal its successor.
    let own = facts.services.osd.cephx_keys.get(&caller.key).filter(|_| name == caller.name);
    let key = key_text(&own.copied().map_or_else(|| newest_key(facts, &name), Ok)?);
    Ok(Output::Print(key.clone(), json!({ "key": key })))
}

pub fn list(facts: Facts<'_>, _: &Arguments) -> Outcome {
    may_read_keys(facts, false)?;
    let shown = facts.map().auth.keys().filter_map(|name| {
        let (key, caps) = (newest_key(facts, name).ok()?, capabilities(facts, name));
        let lines: String =
            caps.iter().map(|(service, text)| format!("\tcaps: [{service}] {text}\n")).collect();
        Some((format!("{name}\n\tkey: {}\n{lines}", key_text(&key)), document(name, &key, caps)))
    });
    let (text, json): (String, Vec<_>) = shown.unzip();
    Ok(Output::Print(text, json!({ "auth_dump": json })))
}

/// The request, and the command of cairn that does the same.
fn put(facts: Facts<'_>, hypervisor: Hypervisor) -> Vec<Request> {
    let mut line = match hypervisor.key {
        Some(_) => format!("auth create {} --kind hypervisor --ceph", hypervisor.name.id()),
        None => format!("auth set {}", hypervisor.name.id()),
    };
    for grant in &hypervisor.grants {
        let option = if grant.access == PoolAccess::Write { "pool" } else { "read-pool" };
        line += &format!(" --{option} {}", ShellWord(&grant.place(facts.map()).unwrap_or_default()));
    }
    recorded(facts, Request::Auth(AuthCommand::Put(hypervisor)), &line)
}

pub fn set_capabilities(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let (name, grants) = (client(arguments)?, parse(facts, &arguments.words("caps"))?);
    Ok(Output::Change(put(facts, Hypervisor { name, grants, key: None, cephx_key: None })))
}

/// Returns the changes after which the client has a cephx key, if it needs any.
fn creation(facts: Facts<'_>, arguments: &Arguments) -> Result<Option<Output>, Stop> {
    may_read_keys(facts, false)?;
    let (name, words, (hash, key)) = (client(arguments)?, arguments.words("caps"), facts.entropy);
    let known = facts.map().auth.get(&name).and_then(|entity| Some((&entity.rights, entity.keys.last()?)));
    let requests = match known {
        Some((rights, _)) if !words.is_empty() && *rights != rights_of(&parse(facts, &words)?) => {
            let why =
                format!("key for {name} exists but its capabilities differ: `ceph auth caps` changes them");
            return Err(refuse(ErrorCode::INVAL, why));
        }
        Some(_) if newest_key(facts, &name).is_ok() => return Ok(None),
        Some((_, beside)) => {
            let line = format!("auth rotate {} --ceph", name.id());
            recorded(facts, Request::Ceph(CephCommand::SetKey { name, beside: beside.hash, key }), &line)
        }
        None => {
            // No certificate has this hash.
            let own = AuthKey { hash: KeyHash(hash), expires: Timestamp(0) };
            put(
                facts,
                Hypervisor { name, grants: parse(facts, &words)?, key: Some(own), cephx_key: Some(key) },
            )
        }
    };
    Ok(Some(Output::Prepare(requests)))
}

pub fn get_or_create(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    creation(facts, arguments)?.map_or_else(|| get(facts, arguments), Ok)
}

pub fn get_or_create_key(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    creation(facts, arguments)?.map_or_else(|| key(facts, arguments), Ok)
}
