//! What the mgr reports about the balancer and about data that moves.

use crate::OsdFlag;
use serde::{Deserialize, Serialize};

/// What the balancer and the autoscaler did in their last round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum BalancerState {
    /// There was no round yet.
    #[default]
    Unknown,
    /// The balancer is switched off.
    Off,
    /// No change gains enough.
    Balanced,
    /// Changes were requested, or data is moving.
    Moving,
    /// A higher `pg_num` or `pgp_num` was requested.
    Splitting,
    /// More moves have to wait for those that are running.
    Paced,
    /// OSDs have come or gone lately.
    Unsteady,
    /// This many PGs are degraded or inactive.
    Degraded(u64),
    /// Some OSDs or PGs have no current report.
    Unreported,
    /// A flag forbids moves.
    Flag(OsdFlag),
    /// The CRUSH map cannot be read.
    InvalidCrush,
}

/// Progress of recovery and backfill, with the moves that the balancer has yet to start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Movement {
    /// Object replicas to copy since the movement began, or since this mgr is active.
    pub objects_total: u64,
    /// Those that are not copied yet.
    pub objects_left: u64,
    /// Estimate of the time left; `None` while nothing is copied.
    pub seconds_left: Option<u64>,
}
