//! Waits until a cluster is healthy, with a progress line.

use super::bring_up::{self, Daemons};
use anyhow::bail;
use cairn_command::progress::Progress;
use cairn_command::session::Session;
use cairn_mon_api::{Query, Status};
use cairn_types::{Health, HealthCheck, HealthCode, PgState, Severity};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time between two queries while the cluster starts.
const INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one query. Without a quorum nobody answers, and between queries the caller checks whether a
/// daemon has failed to start.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the monitors have a quorum.
pub async fn wait_for_quorum(
    session: &Session,
    daemons: &mut Daemons,
    progress: &Progress,
    timeout: Duration,
) -> anyhow::Result<()> {
    let until = Instant::now() + timeout;
    progress.set_message("waiting for a quorum".to_owned());
    let impatient = session.impatient(LOOK_TIMEOUT);
    loop {
        match impatient.read(Query::Version).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > until => return Err(error.into()),
            Err(_) => daemons.agent.check()?,
        }
        sleep(INTERVAL).await;
    }
}

/// Waits for HEALTH_OK and returns the status. At `until` it returns the latest status instead.
pub async fn wait_until_well(
    session: &Session,
    daemons: &mut Daemons,
    progress: &Progress,
    until: Instant,
) -> anyhow::Result<Status> {
    let mut is_pool_made = false;
    loop {
        daemons.agent.check()?;
        let status = session.mon.status().await?;
        progress.set_message(line(&status));
        if !is_pool_made {
            is_pool_made = bring_up::first_pool(session, &status).await?;
        } else if is_settled(&status.health) {
            return Ok(status);
        }
        if Instant::now() > until {
            if status.osd.total > 0 && status.osd.up == 0 {
                bail!("no OSD came up in time; see their logs in {}", daemons.layout().log_dir().display());
            }
            return Ok(status);
        }
        sleep(INTERVAL).await;
    }
}

/// Whether waiting longer would not change anything: the cluster is healthy, or all warnings are about its
/// set-up or about work that may take hours.
pub fn is_settled(health: &Health) -> bool {
    const LASTING: &[HealthCode] = &[
        HealthCode::OsdMapFlags,
        HealthCode::OsdNearFull,
        HealthCode::PoolNearFull,
        HealthCode::PoolTooFewPgs,
        HealthCode::PoolNoRedundancy,
        HealthCode::PoolMinSize,
        HealthCode::PoolSharedDisk,
        HealthCode::PoolAppNotEnabled,
        HealthCode::TooFewOsds,
        HealthCode::TooManyPgs,
        HealthCode::PoolMixedClasses,
        HealthCode::NodeNoRack,
        HealthCode::MonPlacement,
        HealthCode::RecentCrash,
        HealthCode::NodeMaintenance,
        HealthCode::NodeDiskLow,
        HealthCode::DeviceHealth,
        HealthCode::OsdTooManyRepairs,
        HealthCode::OsdReadErrors,
        HealthCode::ObjectMisplaced,
        HealthCode::PgNotScrubbed,
        HealthCode::NotifyFailed,
        HealthCode::ScheduleFailed,
        HealthCode::BackupDamaged,
        HealthCode::BackupMissing,
        HealthCode::ImageMissing,
        HealthCode::VmEmulated,
        HealthCode::VmService,
        HealthCode::IscsiGateway,
    ];
    let is_lasting = |(code, check): (&HealthCode, &HealthCheck)| {
        check.severity == Severity::Warning && LASTING.contains(code)
    };
    health.checks.iter().all(is_lasting)
}

fn line(status: &Status) -> String {
    let (mon, osd, pg) = (&status.mon, &status.osd, &status.pg);
    let well = PgState::ACTIVE | PgState::CLEAN;
    let clean: u64 = pg.states.iter().filter(|(state, _)| state.has(well)).map(|(_, count)| count).sum();
    format!(
        "monitors {}/{}, mgr {}, OSDs up {}/{}, groups active+clean {clean}/{}",
        mon.quorum.len(),
        mon.total,
        status.mgr.active.as_deref().unwrap_or("none"),
        osd.up,
        osd.total,
        pg.total,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_about_the_set_up_do_not_delay_the_start() {
        let check = |severity| HealthCheck {
            severity,
            summary: String::new(),
            count: 1,
            detail: Vec::new(),
            next_step: String::new(),
        };
        let mut health = Health::default();
        assert!(is_settled(&health));
        for code in [
            HealthCode::PoolNoRedundancy,
            HealthCode::PoolMinSize,
            HealthCode::PoolMixedClasses,
            HealthCode::ObjectMisplaced,
        ] {
            health.add(code, check(Severity::Warning));
        }
        assert!(is_settled(&health));
        health.add(HealthCode::PgDegraded, check(Severity::Warning));
        assert!(!is_settled(&health));
        let mut health = Health::default();
        health.add(HealthCode::TooFewOsds, check(Severity::Error));
        assert!(!is_settled(&health));
    }
}
