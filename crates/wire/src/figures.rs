//! Figures over time, which a mgr records.

use crate::List;
use cairn_types::Timestamp;
use serde::{Deserialize, Serialize};

/// Request for all figures of one part of the cluster. A connection carries one; the reply is [`FiguresReply`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FiguresRequest {
    /// A part of the cluster, such as `cluster`, `n1`, `osd.3` or `pool vms`.
    pub of: String,
    /// The time until now: `hour`, `day`, `month` or `year`.
    pub last: String,
}

/// Reply to a [`FiguresRequest`]. It is empty for what is not recorded.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FiguresReply {
    /// The parts of the cluster that have figures.
    pub parts: List<String>,
    /// Length of an interval in seconds.
    pub step_s: u64,
    /// Begin of the last interval, which is not over yet.
    pub end: Timestamp,
    pub series: List<FigureSeries>,
}

/// One figure over time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FigureSeries {
    /// Name of the figure. It ends with the unit, such as `used_bytes`.
    pub what: String,
    /// One for each interval, the oldest first.
    pub points: List<FigurePoint>,
}

/// What is known of an interval. Not numbers if nothing is.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct FigurePoint {
    /// Mean of the samples.
    pub mean: f32,
    /// Highest sample.
    pub max: f32,
}
