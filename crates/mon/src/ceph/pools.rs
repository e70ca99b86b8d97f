//! Commands about pools.

use super::commands::{Arguments, Outcome, Output};
use super::subscription::POOL_SETTINGS_CHANGED;
use super::{Facts, Stop, refuse};
use crate::service::Service;
use cairn_mon_api::activity::ActivityCommand;
use cairn_mon_api::ceph::CephCommand;
use cairn_mon_api::{PoolCommand, PoolSetting, Query, Reading, Request};
use cairn_types::{Pool, PoolId, ShellWord};
use cairn_wire::ErrorCode;
use serde_json::{Value, json};

/// A change, and its entry in the log of changes.
pub fn recorded(facts: Facts<'_>, request: Request, command: &str) -> Vec<Request> {
    let (who, command) = (facts.peer.client.name.to_string(), format!("cairn {command}"));
    vec![request, Request::Activity(ActivityCommand::Record { who, command, failure: None })]
}

/// As in Ceph, it succeeds if the pool exists.
pub fn creation(facts: Facts<'_>, name: &str, pg_num: Option<u32>) -> Vec<Request> {
    if facts.pool(name).is_ok() {
        return Vec::new();
    }
    let application = "rbd".to_owned();
    let command = PoolCommand::Create {
        name: name.to_owned(),
        size: None,
        min_size: None,
        pg_num,
        rule: None,
        application,
    };
    recorded(facts, Request::Pool(command), &format!("pool create {}", ShellWord(name)))
}

pub fn removal(facts: Facts<'_>, id: PoolId) -> Result<Vec<Request>, Stop> {
    let Some(Pool { name, .. }) = facts.map().pools.get(&id) else { return Ok(Vec::new()) };
    if let Some(Ok(Reading::VmImages(images))) = facts.services.vms.read(Query::VmImages)
        && let Some((vm, _)) =
            images.iter().find(|(_, image)| image.pool == id && facts.rights.on_pool(id).is_some())
    {
        return Err(refuse(
            ErrorCode::BUSY,
            format!("VM '{vm}' has an image in pool '{name}': use `cairn pool rm`"),
        ));
    }
    let command = PoolCommand::Remove { name: name.clone(), confirm: name.clone() };
    Ok(recorded(facts, Request::Pool(command), &format!("pool rm {0} --confirm {0}", ShellWord(name))))
}

pub fn create(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    if arguments.get("pool_type") == "erasure"
        || ["rule", "size"].iter().any(|name| !arguments.get(name).is_null())
    {
        return Err(refuse(
            ErrorCode::OPNOTSUPP,
            "only the default rule and size work here: use `cairn pool create`",
        ));
    }
    let pg_num = arguments.get("pg_num").as_u64().filter(|count| *count > 0);
    let pg_num = pg_num.map(|count| u32::try_from(count).unwrap_or(u32::MAX));
    Ok(Output::Change(creation(facts, arguments.text("pool")?, pg_num)))
}

pub fn remove(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let name = arguments.text("pool")?;
    if arguments.get("pool2") != name || arguments.get("yes_i_really_really_mean_it") != true {
        let why =
            "this destroys all data of the pool: give its name twice, and --yes-i-really-really-mean-it";
        return Err(refuse(ErrorCode::PERM, why));
    }
    facts.pool(name).map_or(Ok(Vec::new()), |(id, _)| removal(facts, id)).map(Output::Change)
}

/// `rbd pool init` sends this, also as a hypervisor, which may not change pools.
pub fn application(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let ((_, Pool { name, application: old, .. }), new) =
        (facts.pool(arguments.text("pool")?)?, arguments.text("app")?);
    if old == new {
        return Ok(Output::Change(Vec::new()));
    } else if !old.is_empty() && arguments.get("yes_i_really_mean_it") != true {
        return Err(refuse(
            ErrorCode::PERM,
            format!("pool '{name}' is for {old}: add --yes-i-really-mean-it"),
        ));
    }
    let command = PoolCommand::Set { name: name.clone(), setting: PoolSetting::Application(new.to_owned()) };
    let line = format!("pool set {} application {}", ShellWord(name), ShellWord(new));
    Ok(Output::Change(recorded(facts, Request::Pool(command), &line)))
}

pub fn document((id, pool): (&PoolId, &Pool)) -> Value {
    json!({
        "pool": id.0, "pool_name": pool.name, "type": 1, "size": pool.size, "min_size": pool.min_size,
        "pg_num": pool.pg_num, "pgp_num": pool.pgp_num, "crush_rule": pool.crush_rule,
        "pool_id": id.0, "pg_placement_num": pool.pgp_num, "pg_autoscale_mode": autoscale_mode(pool),
        "quota_max_bytes": pool.quota_bytes, "quota_max_objects": pool.quota_objects,
        "application_metadata": if pool.application.is_empty() { json!({}) } else { json!({ &pool.application: {} }) },
    })
}

fn autoscale_mode(pool: &Pool) -> &'static str {
    if pool.autoscale { "on" } else { "off" }
}

pub fn line((id, pool): (&PoolId, &Pool)) -> String {
    let (Pool { name, size, min_size, crush_rule, pg_num, pgp_num, application, .. }, mode) =
        (pool, autoscale_mode(pool));
    format!(
        "pool {id} '{name}' replicated size {size} min_size {min_size} crush_rule {crush_rule} object_hash rjenkins \
         pg_num {pg_num} pgp_num {pgp_num} autoscale_mode {mode} application {application}\n"
    )
}

/// librbd sets one value of Ceph's central configuration to make all open images read the settings of their pools.
pub fn refresh_settings(_: Facts<'_>, arguments: &Arguments) -> Outcome {
    match arguments.text("name")? {
        POOL_SETTINGS_CHANGED => Ok(Output::Change(vec![Request::Ceph(CephCommand::RefreshPoolSettings)])),
        _ => Err(refuse(
            ErrorCode::INVAL,
            "cairn has no central settings of Ceph: use `cairn config set` or `rbd config pool set`",
        )),
    }
}

pub fn get(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let ((id, pool), name) = (facts.pool(arguments.text("pool")?)?, arguments.text("var")?);
    if !matches!(name, "size" | "min_size" | "pg_num" | "pgp_num") {
        return Err(refuse(
            ErrorCode::INVAL,
            "the setting must be size, min_size, pg_num or pgp_num: see `cairn pool show`",
        ));
    }
    let value = &document((&id, pool))[name];
    Ok(Output::Print(
        format!("{name}: {value}\n"),
        json!({ "pool": pool.name, "pool_id": id.0, name: value }),
    ))
}

pub fn quota(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    let (id, Pool { name, quota_bytes, quota_objects, .. }) = facts.pool(arguments.text("pool")?)?;
    let [objects, bytes] =
        [quota_objects, quota_bytes].map(|most| if *most == 0 { "N/A".into() } else { most.to_string() });
    Ok(Output::Print(
        format!("quotas for pool '{name}':\n  max objects: {objects}\n  max bytes  : {bytes}\n"),
        json!({ "pool_name": name, "pool_id": id.0, "quota_max_objects": quota_objects, "quota_max_bytes": quota_bytes }),
    ))
}

pub fn names(facts: Facts<'_>, arguments: &Arguments) -> Outcome {
    if arguments.get("detail") == "detail" {
        let pools = &facts.map().pools;
        return Ok(Output::Print(pools.iter().map(line).collect(), pools.iter().map(document).collect()));
    }
    let names = facts.map().pools.values().map(|pool| pool.name.as_str());
    Ok(Output::Print(names.clone().map(|name| format!("{name}\n")).collect(), names.collect()))
}

pub fn numbers(facts: Facts<'_>, _: &Arguments) -> Outcome {
    let pools = &facts.map().pools;
    Ok(Output::Print(
        pools.iter().map(|(id, pool)| format!("{id} {}\n", pool.name)).collect(),
        pools.iter().map(|(id, pool)| json!({ "poolnum": id.0, "poolname": pool.name })).collect(),
    ))
}
