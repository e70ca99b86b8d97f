//! What the balancer does, and why it waits.

use crate::text::{age, counted};
use cairn_mon_api::{Query, Reading};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{BalancerState, Digest, Level, Movement, OsdMap};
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
        let (state, reason) = match digest {
            _ if !enabled => ("off", "`cairn balancer on` starts it".to_owned()),
            _ if map.levels.cluster < Level(2) => {
                ("waiting", "it starts after `cairn upgrade finish`".to_owned())
            }
            None => ("waiting", "no mgr is active; `cairn health` tells more".to_owned()),
            Some(digest) => explain(digest.balancer),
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
            upmaps: map.upmap.len() + map.upmap_items.len(),
            movement: digest.and_then(|digest| digest.movement),
        }
    }
}

fn explain(state: BalancerState) -> (&'static str, String) {
    let waits = |why: &str| ("waiting", why.to_owned());
    match state {
        BalancerState::Balanced => ("balanced", "no possible move gains 1 % or more".to_owned()),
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
