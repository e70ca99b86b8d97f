//! Schedules follow their images and pools to new names.

use crate::service::vms::images::reference;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::schedules::{Destination, ImageCopy, ImagePath, NamedPool, Schedule};
use cairn_mon_api::{NamedImage, ScheduleMap};
use cairn_types::PoolId;

/// Moves the schedules of a pool to its new name, or removes them.
pub fn move_pool(map: &mut ScheduleMap, from: &str, to: Option<&str>) {
    for (path, schedule) in map.schedules.clone().iter().filter(|(path, _)| path.pool == from) {
        map.schedules.remove(path);
        if let Some(to) = to {
            map.schedules.insert(ImagePath { pool: to.to_owned(), ..path.clone() }, schedule.clone());
        }
        map.version += 1;
    }
}

/// Takes out the schedule of an image: that with its id, or else that at its path unless it is a namesake's.
pub(super) fn take(
    map: &mut ScheduleMap,
    image: &ImageId,
    path: &ImagePath,
) -> Option<(ImagePath, Schedule)> {
    let has_id = |schedule: &Schedule| {
        schedule.id.as_ref().is_some_and(|known| known.pool == image.pool && known.id == image.id)
    };
    let by_id = map.schedules.iter().find(|(_, schedule)| has_id(schedule)).map(|(path, _)| path.clone());
    let by_name = map
        .schedules
        .get(path)
        .filter(|known| known.id.is_none() || image.id.is_none())
        .map(|_| path.clone());
    // An older command may have added a second schedule under the image's new name. That one is newer.
    let [by_id, by_name] =
        [by_id, by_name].map(|path| path.and_then(|path| Some((path.clone(), map.schedules.remove(&path)?))));
    by_name.or(by_id)
}

pub fn name_image(map: &mut ScheduleMap, pool: &str, named: &NamedImage) {
    let path = |name: &String| ImagePath { pool: pool.to_owned(), image: name.clone() };
    let (id, before) = (reference(named), map.schedules.clone());
    let Some((from, schedule)) = take(map, &id, &path(&named.from)) else { return };
    if let Some(to) = &named.to {
        let displaced = map.schedules.insert(path(to), Schedule { id: Some(id), ..schedule });
        // Its image may have been renamed, too. Its next run finds the name.
        if let Some(other) = displaced.filter(|other| other.id.is_some()) {
            map.schedules.insert(from, other);
        }
    }
    map.version += u64::from(map.schedules != before);
}

/// Whether a copy is in this pool. Numbers count if both are known.
pub(super) fn is_in(copy: &ImageCopy, to: &Destination, pool: Option<PoolId>) -> bool {
    copy.to.peer == to.peer
        && copy.pool.zip(pool).map_or(copy.to.pool == to.pool, |(own, other)| own == other)
}

pub(super) fn name_pool(map: &mut ScheduleMap, NamedPool { from, id, to }: &NamedPool) {
    for (job, schedule) in &map.vms.clone() {
        let mut schedule = schedule.clone();
        if let Some((known, pool)) = &mut schedule.plan.to
            && (known.peer == from.peer && pool == id && known.pool != *to)
        {
            known.pool.clone_from(to);
            map.vms.insert(job.clone(), schedule);
            map.version += 1;
        }
    }
    for (path, schedule) in &map.schedules.clone() {
        let Some(copy) = schedule.copy.as_ref().filter(|copy| is_in(copy, from, Some(*id))) else { continue };
        if copy.pool.is_none() || copy.to.pool != *to {
            let to = Destination { pool: to.clone(), ..from.clone() };
            let copy = Some(ImageCopy { to, pool: Some(*id), ..copy.clone() });
            map.schedules.insert(path.clone(), Schedule { copy, ..schedule.clone() });
            map.version += 1;
        }
    }
}
