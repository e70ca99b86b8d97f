//! The tasks and duties of this machine.

use super::blink::blink;
use super::guests;
use super::vms::Act;
use anyhow::Context;
use cairn_admin::job;
use cairn_admin::session::Session;
use cairn_conf::{Layout, NodeConf};
use cairn_machine::bring_up::create_first_pool;
use cairn_machine::mon::{add, remove};
use cairn_machine::opener::Opener;
use cairn_machine::osd::{self, NewOsd};
use cairn_machine::shared_disk;
use cairn_machine::{check_known, erase};
use cairn_mon_api::{MonCommand, NewDisk, Output, Request, VmAction, Work};
use cairn_node::core::member::Duty;
use cairn_node::plan::{EncryptOsds, Reboot, ReplaceOsd, RestartNode, STALLED_MAX};
use cairn_types::EntityKind;
use cairn_vm::control::Action;
use cairn_vm::guest::remote::Request::{Freeze, Thaw};
use tokio::sync::{mpsc, oneshot, watch};

/// This machine, and its session with the monitors.
pub struct Machine {
    pub session: Session,
    pub layout: Layout,
    pub node: NodeConf,
    /// Leads to the VMs of this machine.
    pub vms: mpsc::Sender<Act>,
}

impl Machine {
    /// The same machine, for work that continues beside others.
    pub fn share(&self) -> Machine {
        let Machine { session, layout, node, vms } = self;
        let (session, layout, node, vms) = (session.share(), layout.clone(), node.clone(), vms.clone());
        Machine { session, layout, node, vms }
    }

    /// Does a task. It may be dropped while it waits. `told` gets the step that it has reached.
    pub async fn work(
        &self,
        work: Work,
        command: &str,
        told: &watch::Sender<String>,
    ) -> anyhow::Result<Output> {
        let (session, cluster) = (&self.session, self.layout.local_cluster());
        let layout = cluster.as_ref().unwrap_or(&self.layout);
        match work {
            Work::CreateOsd { id, disk, class, is_plain, fits_count } => {
                let host = cluster.is_some().then(|| self.node.name.clone());
                let new = match disk {
                    NewDisk::Shared(disk) => {
                        let like = NewOsd { id, class, host, is_plain, ..NewOsd::default() };
                        return shared_disk::create(session, layout, &disk, like).await.map(Output::Osd);
                    }
                    NewDisk::Logged(disk) => {
                        let like = NewOsd { id, class, host, is_plain, ..NewOsd::default() };
                        return cairn_machine::flash_log::create(session, layout, &disk, like)
                            .await
                            .map(Output::Osd);
                    }
                    NewDisk::File { size_bytes } => {
                        NewOsd { size_bytes: Some(size_bytes), ..NewOsd::default() }
                    }
                    NewDisk::Device { path, serial, wipe } => {
                        NewOsd { device: Some(path.into()), serial, wipe, ..NewOsd::default() }
                    }
                };
                let new = NewOsd { id, class, host, is_plain, ..new };
                if !fits_count {
                    return osd::create(session, layout, &new).await.map(Output::Osd);
                }
                let (osd, note) = cairn_machine::fitting::create(session, layout, new).await?;
                return Ok(note.map_or(Output::Osd(osd), |note| Output::Osds((osd, note))));
            }
            Work::StartDaemon(name) => {
                check_known(layout, &name)?;
                cairn_node::start_one(layout, &name)?;
            }
            Work::StopDaemon(name) => {
                check_known(layout, &name)?;
                cairn_node::stop_one(layout, &name).await?;
            }
            Work::RestartDaemon(name) => {
                check_known(layout, &name)?;
                cairn_node::restart_one(layout, &name)?;
            }
            Work::AdoptOsd(path) => {
                let host = Some(self.node.name.clone());
                return cairn_machine::adopt::adopt(session, layout, path.as_ref(), host, &Opener::default())
                    .await
                    .map(Output::Osd);
            }
            Work::EncryptOsd(osd) => cairn_machine::encrypt::encrypt(session, layout, osd, told).await?,
            Work::EncryptOsds(allows_degraded) => {
                job::steps(session, &mut EncryptOsds::new(allows_degraded), command, told).await?;
            }
            Work::RemoveOsd(osd) => osd::remove(session, layout, osd).await?,
            Work::EraseKeys(Some(osd)) => erase::key(session, layout, osd).await?,
            Work::EraseKeys(None) => erase::all_keys(session, layout).await?,
            Work::ActOnVm { vm, action } => {
                let action = match action {
                    VmAction::Reset => Action::Reset,
                    VmAction::Pause => Action::Pause,
                    VmAction::Freeze(id) => {
                        return guests::ask(&session.mon, &self.layout, &vm, Freeze(id)).await;
                    }
                    VmAction::Thaw(id) => {
                        return guests::ask(&session.mon, &self.layout, &vm, Thaw(id)).await;
                    }
                    VmAction::Resume => Action::Resume,
                    VmAction::Reconfigure => Action::Reconfigure,
                    VmAction::UpdateFirewall => Action::UpdateFirewall,
                };
                let (done, acted) = oneshot::channel();
                let asked = self.vms.send(Act { vm, action, done }).await.is_ok();
                let outcome = if asked { acted.await.ok() } else { None };
                outcome.context("this machine runs no VMs; its log says why")??;
            }
            Work::RestartNode(node) => {
                job::steps(session, &mut RestartNode::new(node), command, told).await?;
            }
            Work::ChangeBridge(_) => anyhow::bail!("an older release has asked for this: repeat the command"),
            Work::EditNetwork(edit) => super::bridges::change(self, &edit, told).await?,
            Work::Power(job) => {
                // The monitors elect a leader meanwhile, or lack their quorum until the machine is back.
                let session = Session { mon: session.mon.with_timeout(STALLED_MAX), ..session.share() };
                job::steps(&session, &mut Reboot::new(job), command, told).await?;
            }
            Work::Shutdown(shutdown) => {
                let boot = cairn_node::load::boot()
                    .filter(|boot| boot.is_service)
                    .context("the node agent is no service of systemd")?;
                if boot.id == shutdown.boot {
                    cairn_node::systemd::shut_down(shutdown.stays_off)?;
                }
            }
            Work::BlinkDisk(disk) => return Ok(Output::Note(blink(&disk, told).await?)),
            Work::DrainAndReplace((osds, disk)) => {
                for mut plan in ReplaceOsd::together(&osds, disk.as_ref()) {
                    job::steps(session, &mut plan, command, told).await?;
                }
            }
            Work::ReplaceOsds((osds, disk)) => {
                for plan in ReplaceOsd::together(&osds, disk.as_ref()) {
                    job::steps(session, &mut plan.allow_degraded(true), command, told).await?;
                }
            }
            Work::ReplaceOsd { osd, disk } => {
                job::steps(session, &mut ReplaceOsd::new(osd, disk).allow_degraded(true), command, told)
                    .await?;
            }
        }
        Ok(Output::Nothing)
    }

    /// Does what the core has decided on by itself.
    pub async fn do_duty(&self, duty: Duty) -> anyhow::Result<()> {
        let Machine { session, layout, node, .. } = self;
        match duty {
            Duty::Register => {
                let command = cairn_node::authority::registration(layout)?;
                session.mon.change(Request::Node(command)).await?;
            }
            Duty::RemoveMonitor => {
                let back = MonCommand::Remove { name: node.name.clone() };
                session.mon.change(Request::Mon(back)).await?;
                let own = node.entity(EntityKind::Mon);
                if layout.entity_dir(&own).exists() {
                    remove(layout, &own).await?;
                }
            }
            Duty::AddMonitor => {
                let own = node.entity(EntityKind::Mon);
                let is_known = session.mon.mon_map().await?.peers().any(|(name, _)| name == node.name);
                if !is_known && layout.entity_dir(&own).exists() {
                    // It was removed on another machine, or the monitors were rebuilt without it.
                    remove(layout, &own).await?;
                }
                let addr = add(session, layout, &own).await?;
                tracing::info!(%own, addr = %addr.socket, "monitor added");
            }
            Duty::RetireMonitor => {
                let own = node.entity(EntityKind::Mon);
                cairn_machine::mon::retire(session, layout, &own).await?;
                tracing::info!(%own, "monitor removed, since a better placed one has joined");
            }
            Duty::CreatePool { hosts } => create_first_pool(session, hosts as u64).await?,
        }
        Ok(())
    }
}
