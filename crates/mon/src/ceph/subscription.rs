//! Maps and settings for one client.

use crate::service::Services;
use cairn_ceph::maps::{self, History};
use cairn_ceph::{Message, monitor};
use cairn_types::Epoch;

const SETTINGS: [(&str, &str); 4] = [
    // Connections are encrypted, as cairn's own are. Without `ms_mode` Linux would speak msgr1.
    ("ms_client_mode", "secure crc"),
    ("rbd_default_map_options", "ms_mode=prefer-secure"),
    // Seconds. By default librados waits 30 s for a silent monitor, which is also a guest's timeout for its disk.
    ("mon_client_ping_interval", "1"),
    ("mon_client_ping_timeout", "3"),
];
/// librbd reads the settings of pools again when the value of this one changes.
pub const POOL_SETTINGS_CHANGED: &str = "rbd_config_pool_override_update_timestamp";
/// Most epochs that are turned into increments at once. After more, clients get the whole map.
const STEPS_MAX: u32 = 256;

/// The epoch that the client has of each map that it wants. It gets all later ones, also if it has asked for only one:
/// so it learns of a failed OSD without waiting for a time-out of its own.
#[derive(Default)]
pub struct Subscription {
    mon_map: Option<Epoch>,
    mgr_map: Option<Epoch>,
    osd_map: Option<Epoch>,
    wants_settings: bool,
    settings_version: Option<u64>,
}

impl Subscription {
    /// Subscribes to something from a version on.
    pub fn add(&mut self, what: &str, start: u64) {
        let have = Some(Epoch(u32::try_from(start.saturating_sub(1)).unwrap_or(u32::MAX)));
        match what {
            "monmap" => self.mon_map = have,
            "mgrmap" => self.mgr_map = have,
            "osdmap" => self.osd_map = have,
            "config" => (self.wants_settings, self.settings_version) = (true, None),
            _ => {}
        }
    }

    /// Returns what the client lacks. All clients share the `history`.
    pub fn due(&mut self, services: &Services, history: &mut History) -> Vec<Message> {
        let advance = |have: &mut Option<Epoch>, newest: Epoch| {
            have.as_mut().filter(|have| **have < newest).map(|have| std::mem::replace(have, newest))
        };
        let newest = catch_up(history, services);
        let version = services.osd.announced.settings_version;
        let lacks_settings = self.wants_settings && self.settings_version.replace(version) != Some(version);
        let due = [
            advance(&mut self.mon_map, services.mon.epoch).map(|_| maps::mon_map(&services.mon)),
            lacks_settings.then(|| {
                monitor::config(&[&SETTINGS[..], &[(POOL_SETTINGS_CHANGED, &version.to_string())]].concat())
            }),
            advance(&mut self.mgr_map, services.mgr.epoch).map(|_| maps::mgr_map(&services.mgr)),
            advance(&mut self.osd_map, newest).and_then(|have| history.since(have)),
        ];
        due.into_iter().flatten().collect()
    }
}

/// Adds the new epochs to the history, and returns its newest.
fn catch_up(history: &mut History, services: &Services) -> Epoch {
    let (maps, known) = (&services.osd.maps, history.newest().map_or(Epoch(0), |map| map.epoch));
    let current = maps.current();
    if current.epoch.0.saturating_sub(known.0) <= STEPS_MAX && known > Epoch(0) {
        (known.0 + 1..current.epoch.0)
            .filter_map(|epoch| maps.map_at(Epoch(epoch)))
            .for_each(|map| history.push(&map));
    }
    history.push(current);
    known.max(current.epoch)
}
