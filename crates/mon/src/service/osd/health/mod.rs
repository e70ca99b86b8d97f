//! Health checks for OSDs, pools and placement groups.

mod coding;
mod daemons;
mod data;
mod placement;
mod pools;
mod rooms;
mod space;

pub use placement::mixed_classes;

use crate::service::health::{View, add, add_counted, count_of};
use cairn_types::Health;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    daemons::check(view, health);
    data::check(view, health);
    pools::check(view, health);
    coding::check(view, health);
    space::check(view, health);
    placement::check(view, health);
    rooms::check(view, health);
}
