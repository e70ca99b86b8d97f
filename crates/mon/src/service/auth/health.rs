//! Health checks for certificates, and for the machines that sign them.

use crate::service::health::{View, add, count_of};
use cairn_types::{DAY_MS, EntityKind, EntityName, Health, HealthCode, MonInfo, Rights, Severity};
use std::collections::BTreeSet;

/// Time before the end of a client's certificate from which on health warns.
const WARN_MS: u64 = 30 * DAY_MS;
/// The same for the CA's own, after whose replacement all clients need new certificates.
const CA_WARN_MS: u64 = 366 * DAY_MS;
/// The same for machines and their daemons: a week after their agents should have renewed them.
const OVERDUE_MS: u64 = (2 * 366 - 7) * DAY_MS;

pub(in crate::service) fn check(view: View<'_>, health: &mut Health) {
    check_ends(view, health);
    check_signers(view, health);
}

/// Whether this is the entry of a daemon that was removed, or never created. Nobody renews its certificate.
fn is_unused(view: View<'_>, name: &EntityName) -> bool {
    match name.osd_id() {
        Some(osd) => !view.state.osd_map().osds.contains_key(&osd),
        None => name.kind() == EntityKind::Mon && !view.state.mon_map().mons.contains_key(name.id()),
    }
}

fn check_ends(view: View<'_>, health: &mut Health) {
    let (mut soon, mut steps) = (Vec::new(), BTreeSet::new());
    for (name, entity) in &view.state.osd_map().auth {
        // Signers list the CA's certificate under this reserved name when its end is near.
        let is_ca = name.kind() == EntityKind::Client && name.id() == "authority";
        let (warn_ms, remark, step) = match entity.rights {
            Rights::Machine | Rights::Daemon { machine: Some(_) } => (
                OVERDUE_MS,
                ": its renewal is overdue",
                "Machines renew theirs while their node agents run; log/node.log there says what fails.",
            ),
            // A cephx key does not expire, and Ceph's clients never use the certificate beside it.
            _ if !view.state.services.osd.cephx_keys_of(name).is_empty() => continue,
            _ if is_ca => (CA_WARN_MS, "", "Replace the CA with `cairn auth replace-authority`."),
            _ => (WARN_MS, "", "Replace a client's with `cairn auth rotate NAME`."),
        };
        let expires = entity.keys.iter().map(|key| key.expires).max();
        let Some(expires) = expires.filter(|end| *end < view.now.plus_ms(warn_ms) && !is_unused(view, name))
        else {
            continue;
        };
        let when = match expires.0.saturating_sub(view.now.0) / DAY_MS {
            0 if expires <= view.now => "has expired".to_owned(),
            0 => "expires within a day".to_owned(),
            days => format!("expires in {}", count_of(days, "day")),
        };
        let owner = if is_ca { "the CA".to_owned() } else { name.to_string() };
        soon.push(format!("the certificate of {owner} {when}{remark}"));
        steps.insert(step);
    }
    let summary = format!("{} must be renewed", count_of(soon.len() as u64, "certificate"));
    add(health, HealthCode::AuthExpires, Severity::Warning, summary, soon, &Vec::from_iter(steps).join(" "));
}

/// Warns if monitors can form a quorum in which no machine has the CA key.
fn check_signers(view: View<'_>, health: &mut Health) {
    let (nodes, mons) = (&view.state.services.nodes.nodes, view.state.mon_map());
    let has_machines = view.state.osd_map().auth.values().any(|entity| entity.rights == Rights::Machine);
    if !has_machines || nodes.iter().all(|(_, node)| node.is_local()) {
        return;
    }
    let signers: Vec<_> = nodes.iter().filter(|(_, node)| node.authority.is_some()).collect();
    let has_key = |mon: &MonInfo| {
        let mut addrs = mon.addrs.iter().flat_map(|addr| addr.socket.all());
        addrs.any(|addr| signers.iter().any(|(_, node)| node.public.contains(&addr.ip())))
    };
    let without = mons.mons.iter().filter(|(_, mon)| !has_key(mon));
    let detail: Vec<String> =
        without.map(|(name, _)| format!("the machine of mon.{name} lacks the CA key")).collect();
    if detail.len() < mons.majority() {
        return;
    }
    let names: Vec<&str> = signers.iter().map(|(name, _)| name.as_str()).collect();
    let (summary, step) = if names.is_empty() {
        (
            "no machine has the CA key: none can join, no OSD can be created, and certificates will expire"
                .to_owned(),
            "on a machine with a monitor, restore a saved ca.key with `cairn auth recover --key FILE`",
        )
    } else {
        (
            format!("the CA key is only on {}", names.join(", ")),
            "the others fetch it once the node agents of this release run on both sides; if it is lost, restore a saved \
         ca.key with `cairn auth recover --key FILE`",
        )
    };
    add(health, HealthCode::AuthSigners, Severity::Warning, summary, detail, step);
}
