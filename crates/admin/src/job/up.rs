//! The work of a job in a cluster of `cairn up`, whose OSDs are files in one directory and have no agent.

use crate::session::Session;
use anyhow::bail;
use cairn_conf::Layout;
use cairn_machine::osd::{NewOsd, create, remove};
use cairn_mon_api::{NewDisk, Work};
use cairn_node::plan::Job;
use cairn_types::HostName;

/// Does what the agent of `host` would.
pub async fn work(session: &Session, layout: &Layout, host: &HostName, work: &Work) -> anyhow::Result<()> {
    match work {
        Work::StopDaemon(name) => drop(cairn_node::stop_one(layout, name).await?),
        Work::RemoveOsd(osd) => remove(session, layout, *osd).await?,
        Work::CreateOsd { id, disk: NewDisk::File { size_bytes }, .. } => {
            let (size_bytes, host) = (Some(*size_bytes), Some(host.to_string()));
            create(session, layout, &NewOsd { id: *id, size_bytes, host, ..NewOsd::default() }).await?;
        }
        _ => bail!("a cluster of `cairn up` cannot {work}"),
    }
    Ok(())
}

/// Starts the daemons that a job leaves stopped.
pub fn start_stopped(layout: &Layout, job: &Job) {
    for daemon in job.stopped().keys() {
        if let Err(error) = cairn_node::start_one(layout, daemon) {
            crate::progress::note(&format!("{daemon} stays stopped: {error}"));
        }
    }
}
