//! What the balancer does, and why it waits.

use crate::text::{age, counted};
use cairn_mon_api::limits::MAX_UPMAPS;
use cairn_mon_api::{Query, Reading};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{BalancerState, Digest, Movement, OsdMap, PgState};
use serde::Serialize;
use utoipa::ToSchema;

/// The option that switches it.
pub(crate) const OPTION: &str = "mgr_balancer";

/// The state of the balancer.
#[derive(Debug, Serialize, ToSchema)]
pub struct Balancer {
    /// Whether it is switched on.
    pub enabled: bool,
    /// `off`, `waiting`, `splitting`, `moving` or `balanced`.
    pub state: &'static str,
    /// The reason, in words.
    pub reason: String,
    /// Fill level of the fullest OSD that is in, from 0 to 1.
    pub fullest: Option<f64>,
    /// The same for the emptiest.
    pub emptiest: Option<f64>,
    /// Exceptions to the placement by CRUSH.
    pub upmaps: usize,
    /// Progress of data movement, while there is any.
    #[schema(value_type = Option<Object>)]
    pub movement: Option<Movement>,
}

impl Balancer {
    /// Asks the monitors.
    pub async fn read(mon: &MonClient) -> Result<Balancer, CallError> {
        let enabled = match mon.read(Query::Config).await? {
            Reading::Config(config) => config.of_monitors(OPTION) != 0,
            other => return Err(CallError::unexpected(&other)),
        };
        Ok(Balancer::new(enabled, &mon.osd_map().await?, mon.digest().await?.as_ref()))
    }

    fn new(enabled: bool, map: &OsdMap, digest: Option<&Digest>) -> Balancer {
        let upmaps = map.upmap.len() + map.upmap_items.len();
        let (state, reason) = match digest {
            _ if !enabled => ("off", "`cairn balancer on` starts it".to_owned()),
            None => ("waiting", "no mgr is active; `cairn health` tells more".to_owned()),
            Some(digest) => explain(digest, upmaps),
        };
        let stats =
            map.osds.iter().filter(|(_, info)| info.is_in()).filter_map(|(osd, _)| digest?.osds.get(osd));
        let fills: Vec<f64> =
            stats.map(|stat| stat.used_bytes as f64 / stat.total_bytes.max(1) as f64).collect();
        Balancer {
            enabled,
            state,
            reason,
            fullest: fills.iter().copied().reduce(f64::max),
            emptiest: fills.iter().copied().reduce(f64::min),
            upmaps,
            movement: digest.and_then(|digest| digest.movement),
        }
    }
}

fn explain(digest: &Digest, upmaps: usize) -> (&'static str, String) {
    let waits = |why: &str| ("waiting", why.to_owned());
    let blocked = digest.pgs_where(|state| state.has(PgState::BACKFILL_TOOFULL));
    let running = digest.pgs_where(|state| {
        state.has_any(PgState::BACKFILLING | PgState::BACKFILL_WAIT) && !state.has(PgState::BACKFILL_TOOFULL)
    });
    match digest.balancer {
        BalancerState::Moving | BalancerState::Paced if blocked > 0 && running == 0 => waits(&format!(
            "OSDs are too full to receive {}; add OSDs or delete data",
            counted(blocked, "pg")
        )),
        BalancerState::Paced if running > 0 => {
            ("moving", "more moves follow those that run (mgr_balancer_misplaced_ratio)".to_owned())
        }
        // The last round is up to an interval old.
        BalancerState::Balanced if digest.movement.is_some() => {
            waits("data has begun to move since its last round")
        }
        BalancerState::Balanced if upmaps >= MAX_UPMAPS => waits("the map has no room for more upmaps"),
        BalancerState::Balanced => (
            "balanced",
            "no move that the rules allow gains 1 % or more once the pools have grown".to_owned(),
        ),
        BalancerState::Moving => {
            ("moving", "placement groups are changing their OSDs or primaries".to_owned())
        }
        BalancerState::Splitting => ("splitting", "a pool is getting more placement groups".to_owned()),
        BalancerState::Unknown | BalancerState::Off => waits("its next round has not run yet"),
        BalancerState::Paced => {
            waits("misplaced data has to arrive before more may move (mgr_balancer_misplaced_ratio)")
        }
        BalancerState::Unsteady => {
            waits("the OSDs or the active mgr changed a moment ago (mgr_balancer_steady_ms)")
        }
        BalancerState::Degraded(pgs) => {
            waits(&format!("{} degraded or inactive; `cairn health` tells more", counted(pgs, "pg")))
        }
        BalancerState::Unreported => waits("some OSDs or placement groups have no current report"),
        BalancerState::Flag(flag) => {
            waits(&format!("the flag {flag} is set; `cairn osd unset {flag}` clears it"))
        }
        BalancerState::InvalidCrush => waits("the mgr cannot read the CRUSH map; check `cairn versions`"),
    }
}

/// Progress and time left, in words.
pub fn progress(movement: &Movement) -> String {
    let Movement { objects_total, objects_left, seconds_left } = *movement;
    let percent =
        u128::from(objects_total.saturating_sub(objects_left)) * 100 / u128::from(objects_total.max(1));
    let time = seconds_left.map_or("nothing is being copied now".to_owned(), |seconds| {
        format!("about {} left", age(seconds.max(1).saturating_mul(1_000)))
    });
    format!("{percent}% done, {} to copy, {time}", counted(objects_left, "object"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_agrees_with_what_the_pgs_do() {
        use BalancerState::*;
        for (balancer, pgs, upmaps, state) in [
            (Paced, PgState::BACKFILLING, 0, "moving"),
            (Moving, PgState::BACKFILL_TOOFULL, 0, "waiting"),
            (Balanced, PgState::BACKFILLING, 0, "waiting"),
            (Balanced, PgState::CLEAN, MAX_UPMAPS, "waiting"),
            (Balanced, PgState::CLEAN, 0, "balanced"),
        ] {
            let movement = (pgs != PgState::CLEAN).then(Movement::default);
            let digest = Digest { balancer, movement, pg_states: [(pgs, 1)].into(), ..Digest::default() };
            assert_eq!(explain(&digest, upmaps).0, state, "{balancer:?} {pgs}");
        }
    }
}
