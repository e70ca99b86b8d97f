//! References from one service to another. They follow a rename and end with a removal, in the same transaction, so
//! that a namesake inherits nothing.

use super::services::Drafts;
use super::vms::images;
use super::{Refusal, iscsi, schedules, tasks, users};
use cairn_ha::Command as HaCommand;
use cairn_mon_api::vm_schedules::{SERIES_LEVEL, VmScheduleCommand};
use cairn_mon_api::{
    ClusterCommand, NodeCommand, PoolCommand, PoolSetting, Request, ScheduleCommand, VmCommand,
};
use cairn_types::Timestamp;
use std::borrow::Cow;

/// Gives a request that has the number of a pool the name that this pool has by now.
pub(super) fn resolve<'a>(next: &Drafts, request: &'a Request) -> Result<Cow<'a, Request>, Refusal> {
    if let Request::Schedule(ScheduleCommand::Vm(command)) = request {
        schedules::vms::check_vm(&next.vms, command)?;
    }
    let Request::Schedule(ScheduleCommand::Patch(patch)) = request else { return Ok(Cow::Borrowed(request)) };
    let mut patch = patch.clone();
    patch.image.pool = next.osd.pool_name(patch.id.pool)?;
    Ok(Cow::Owned(Request::Schedule(ScheduleCommand::Patch(patch))))
}

/// Updates the other services after an accepted request. Returns the number of entries examined.
pub(super) fn follow(next: &mut Drafts, request: &Request, now: Timestamp) -> usize {
    match request {
        Request::Pool(PoolCommand::Set { name, setting: PoolSetting::Name(new) }) => {
            follow_pool(next, name, new)
        }
        Request::Pool(PoolCommand::Edit((name, settings))) => {
            let last_name = settings.iter().rfind(|setting| matches!(setting, PoolSetting::Name(_)));
            let Some(PoolSetting::Name(new)) = last_name else { return 0 };
            follow_pool(next, name, new);
        }
        Request::Pool(PoolCommand::Remove { name, .. }) => {
            schedules::names::move_pool(&mut next.schedules, name, None);
            users::move_roles(&mut next.users, "pools", name, None);
            let dangling = &mut next.vms.dangling;
            for images in [&mut dangling.images, &mut dangling.orphans] {
                images.retain(|image| next.osd.pool_name(image.pool).is_ok());
            }
        }
        // An older release has kept the schedules of removed pools.
        Request::Pool(PoolCommand::Create { name, .. }) => {
            schedules::names::move_pool(&mut next.schedules, name, None)
        }
        Request::Pool(PoolCommand::NameImage(named)) => {
            images::name(&mut next.vms, named);
            iscsi::name_image(&mut next.iscsi, named);
            if let Ok(pool) = next.osd.pool_name(named.pool) {
                schedules::names::name_image(&mut next.schedules, &pool, named);
            }
        }
        Request::Vm(VmCommand::Create { vm, .. } | VmCommand::Set { vm, .. }) => {
            return follow_jobs(next, vm, now);
        }
        Request::Vm(VmCommand::Patch(patch)) => return follow_jobs(next, &patch.vm, now),
        Request::Schedule(ScheduleCommand::Vm(command)) => {
            return match &**command {
                VmScheduleCommand::Remove(job) => follow_jobs(next, &job.vm, now),
                VmScheduleCommand::Job(_) => follow_all_jobs(next, now),
                VmScheduleCommand::Set(job, _) if has_series(next) => {
                    schedules::backups::begin_series(&mut next.schedules, job, now);
                    1
                }
                _ => 0,
            };
        }
        Request::Cluster(ClusterCommand::Raise(_)) => return follow_all_jobs(next, now),
        Request::Vm(VmCommand::Ha(HaCommand::Remove { vm })) => {
            schedules::vms::move_vm(&mut next.schedules, vm, None);
            users::move_roles(&mut next.users, "vms", &vm.to_string(), None);
        }
        Request::Vm(VmCommand::Ha(HaCommand::Rename((from, to)))) => {
            schedules::vms::move_vm(&mut next.schedules, from, Some(to));
            users::move_roles(&mut next.users, "vms", &from.to_string(), Some(&to.to_string()));
        }
        Request::Node(NodeCommand::Remove { name }) => {
            users::move_roles(&mut next.users, "nodes", name.as_str(), None);
            next.vms.ha.forget_node(name);
            iscsi::forget_gateway(&mut next.iscsi, name);
            tasks::forget_node(&mut next.tasks, name, now);
        }
        _ => return 0,
    }
    next.schedules.schedules.len()
        + next.vms.hardware.len()
        + next.users.users.len()
        + next.users.tokens.len()
}

fn has_series(next: &Drafts) -> bool {
    next.osd.level() >= SERIES_LEVEL
}

fn follow_all_jobs(next: &mut Drafts, now: Timestamp) -> usize {
    if has_series(next) {
        schedules::backups::number_jobs(&mut next.schedules, &next.vms, now);
        schedules::backups::follow_image_jobs(&mut next.schedules, now);
    }
    next.vms.hardware.clone().keys().map(|vm| follow_jobs(next, vm, now)).sum()
}

fn follow_pool(next: &mut Drafts, name: &str, new: &str) {
    if name != new {
        schedules::names::move_pool(&mut next.schedules, name, Some(new));
        users::move_roles(&mut next.users, "pools", name, Some(new));
    }
}

fn follow_jobs(next: &mut Drafts, vm: &cairn_ha::VmName, now: Timestamp) -> usize {
    if let Some(hardware) = next.vms.hardware.get(vm) {
        schedules::backups::follow_jobs(&mut next.schedules, vm, hardware, now);
    }
    next.schedules.targets.len() + next.schedules.jobs.len()
}
