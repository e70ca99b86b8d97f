//! The node agent as a service: keeps all daemons of a directory running until it is stopped.

use crate::authority::{Keeper, System};
use crate::core::Restart;
use crate::directory::{node_pid_file, up_pid_file, wanted};
use crate::limits::raise_limits;
use crate::systemd::notify;
use crate::{Agent, NodeError};
use cairn_conf::{Layout, NodeConf, PidFile, running};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval};

/// Time between two looks at the directory. A new daemon starts, and one that an operator has stopped stays
/// so, after at most this time.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// What a node agent does with its daemons when it ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// Stop them, monitors last.
    StopDaemons,
    /// Leave them running. The next agent takes them over.
    LeaveDaemons,
}

/// A node agent.
#[derive(Debug)]
pub struct Service {
    layout: Layout,
    agent: Agent,
    keeper: Option<Keeper<System>>,
    wake_keeper: Arc<Notify>,
    _pid_file: PidFile,
}

impl Service {
    /// Starts the agent on the current runtime, without daemons. There is one for each directory.
    pub async fn start(layout: &Layout) -> Result<Self, NodeError> {
        let pid_file = PidFile::take(&node_pid_file(layout), "the node agent of this directory")?;
        if let Some(up) = running(&up_pid_file(layout))? {
            return Err(NodeError::Up { pid: up.pid });
        }
        raise_limits();
        let wake_keeper = Arc::new(Notify::new());
        // `cairn up` renews the certificates of its local nodes.
        let keeper = match NodeConf::load(layout)?.filter(|_| layout.local_cluster().is_none()) {
            Some(_) => Some(Keeper::start(System, layout, wake_keeper.clone()).await?),
            None => None,
        };
        let agent = Agent::new(layout.clone(), Restart::Always, None)?;
        Ok(Service { layout: layout.clone(), agent, keeper, wake_keeper, _pid_file: pid_file })
    }

    /// Keeps the daemons running until `end` completes.
    pub async fn run(self, end: impl Future<Output = End>) -> Result<(), NodeError> {
        let mut looks = interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut end = pin!(end);
        let mut keeper = Box::pin(Keeper::run(self.keeper));
        let mut has_key = self.layout.ca_key().exists();
        notify("READY=1");
        let how = loop {
            tokio::select! {
                how = &mut end => break how,
                () = &mut keeper => {}
                _ = looks.tick() => {}
            }
            if has_key != self.layout.ca_key().exists() {
                has_key = !has_key;
                self.wake_keeper.notify_one();
            }
            match wanted(&self.layout) {
                Ok(daemons) => self.agent.want(daemons),
                // The daemons go on as they are.
                Err(error) => tracing::warn!("{error}"),
            }
            notify("WATCHDOG=1");
        };
        if how == End::StopDaemons {
            self.agent.stop(false).await?;
        }
        Ok(())
    }
}
