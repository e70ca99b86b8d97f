//! Whether daemons may be stopped without an outage, the reasons against it, and which job may stop them.

use crate::{TaskId, Work};
use cairn_types::{EntityName, HostName, Since, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The result of the question whether certain daemons may be stopped now.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StopCheck {
    /// Whether none of them runs.
    pub is_down: bool,
    /// The reasons against it. They may be stopped if there are none.
    pub risks: Vec<StopRisk>,
}

impl StopCheck {
    /// Whether the daemons may be stopped.
    pub fn is_safe(&self) -> bool {
        self.risks.is_empty()
    }
}

/// A reason against stopping daemons. The text is for people.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StopRisk {
    /// I/O to placement groups would stop.
    Pool {
        pool: String,
        /// Number of affected placement groups.
        pgs: u64,
        /// Number of placement groups in the pool.
        of: u64,
        /// Complete copies that each of them needs.
        min_size: u8,
    },
    /// The state of placement groups is unknown, so they may need these daemons.
    UnknownPgs {
        /// Number of placement groups.
        pgs: u64,
    },
    /// The monitors would have no majority, so no map could change.
    Quorum {
        /// Monitors that would be left.
        left: u64,
        /// Monitors that are needed.
        needed: u64,
    },
    /// No mgr would be left.
    LastMgr,
    /// A VM would not run as it does now.
    #[serde(with = "VariantSince::<2>")]
    Vm(String),
}

impl StopRisk {
    /// The risk that keeps a VM with disks in these pools from starting, whichever machine has room for it.
    pub fn against_restart<'a>(risks: &'a [StopRisk], pools: &[&str]) -> Option<&'a StopRisk> {
        let stops_disk =
            |risk: &&StopRisk| matches!(risk, StopRisk::Pool { pool, .. } if pools.contains(&pool.as_str()));
        risks
            .iter()
            .find(|risk| matches!(risk, StopRisk::Quorum { .. }))
            .or_else(|| risks.iter().find(stops_disk))
    }
}

impl fmt::Display for StopRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StopRisk::Pool { pool, pgs, of, min_size } => write!(
                f,
                "I/O to {pgs} of {of} placement groups of pool '{pool}' would stop: they need {min_size} complete copies, \
                 and enough shards if erasure-coded"
            ),
            StopRisk::UnknownPgs { pgs } => {
                write!(
                    f,
                    "the state of {pgs} placement groups is unknown: wait for new statistics of the mgr"
                )
            }
            StopRisk::Quorum { left, needed } => {
                write!(
                    f,
                    "the monitors would lose their quorum: {left} would be left, and {needed} are needed"
                )
            }
            StopRisk::Vm(risk) => f.write_str(risk),
            StopRisk::LastMgr => f.write_str("it is the last mgr: there would be no statistics"),
        }
    }
}

/// The right to stop daemons. One job has it at a time, and checks under it whether a stop is safe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopLease {
    /// A random number that the job has drawn.
    pub job: u64,
    /// The command that runs the job.
    pub command: String,
    /// Who runs it.
    pub asked_by: EntityName,
    /// Version of the cluster state in which it was last renewed.
    pub renewed: u64,
    /// The newest task that was created under it.
    pub task: Option<TaskId>,
    /// The daemons that it has stopped, with their machines. Those that the cluster still has start again at its end.
    pub stopped: BTreeMap<EntityName, HostName>,
    /// The user or token for whom `asked_by` serves the API.
    #[serde(default, with = "Since::<3>")]
    pub user: Option<String>,
}

/// A request about the [`StopLease`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LeaseCommand {
    /// Takes the lease. Fails with `BUSY` while another job has it.
    Take {
        job: u64,
        command: String,
        asked_by: EntityName,
        #[serde(default, with = "Since::<3>")]
        user: Option<String>,
    },
    /// Extends it. Fails with `STALE` if it has ended.
    Renew { job: u64 },
    /// Creates a task that stops or restarts a daemon. Fails with `STALE` if the lease has ended.
    Stop { job: u64, node: HostName, work: Work },
    /// Ends it. While its task runs, it is left to expire instead.
    Release { job: u64 },
}
