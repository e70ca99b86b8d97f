//! Metrics for Prometheus, and the dashboard and alert rules for them.
//!
//! | part | module |
//! |---|---|
//! | names, labels and help texts | `list` |
//! | the values, by what they are about | `storage`, `io`, `cluster`, `load` |
//! | the text format | `page` |
//! | alert rules, a dashboard for Grafana | [`alerts`], [`grafana`] |

pub mod alerts;
mod cluster;
pub mod grafana;
mod io;
mod list;
mod load;
mod page;
mod storage;

use crate::core::Mgr;
use cairn_core::Now;
use cairn_types::HealthStatus;
use page::Page;

/// Returns all metrics as text. A standby has only its own status: the rest would be outdated, and counted
/// twice.
pub fn render(mgr: &Mgr, now: Now) -> String {
    let mut page = Page::default();
    page.add(&list::MGR_STATUS, [&format!("mgr.{}", mgr.name())], mgr.is_active());
    if let Some(map) = mgr.osd_map().filter(|_| mgr.is_active()) {
        storage::add(&mut page, mgr, map, now);
        io::add(&mut page, map, mgr.load());
        if mgr.has_lost_monitors(now) {
            // Their last answer may have been HEALTH_OK, and nobody else is left to raise the alert.
            page.add(&list::HEALTH_STATUS, [], HealthStatus::Error as u64);
        } else if let Some(overview) = mgr.overview() {
            cluster::add(&mut page, overview);
        }
    }
    page.into_text()
}

#[cfg(test)]
mod tests;
