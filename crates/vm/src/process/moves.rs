//! A guest's way to this process from another machine, or from here to there.

use super::{Driver, Input, cannot_start, connect_client};
use crate::error::StartError;
use crate::migration::{self, Link, LinkEvent, Message, MoveError, PATIENCE, Receiver};
use crate::qemu::command::Accelerator;
use crate::qemu::network::attract;
use crate::qemu::qmp::Qmp;
use cairn_ha::guard::Event;
use cairn_ha::{Command, End, Processor};
use cairn_mon_api::{Hardware, Request, VmCommand};
use cairn_mon_client::CallError;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// Progress below this is not worth telling, in percent.
const PROGRESS_MIN: u8 = 5;
/// The cause of a failed migration travels through the agent, and should reach the monitors before its end does.
const CAUSE_AHEAD: Duration = Duration::from_millis(500);
/// Pause before the monitors are asked again.
const RETRY: Duration = Duration::from_secs(1);

/// Where a guest comes from.
#[derive(Debug, Default)]
pub(super) struct Arrival {
    /// Whether it comes from another machine.
    pub is_expected: bool,
    /// Connections with the process that sends it.
    link: Option<Link>,
    /// Connection to QEMU, until the guest runs.
    qmp: Option<Arc<Qmp>>,
    is_complete: bool,
    /// The processor that the guest has had, until this one is compared with it.
    pub processor: Option<Processor>,
}

/// Where a guest goes.
#[derive(Debug)]
pub(super) struct Departure {
    /// The task that sends it.
    task: AbortHandle,
    link: Option<Link>,
}

impl Drop for Departure {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn forward(mut news: mpsc::UnboundedReceiver<LinkEvent>, inputs: mpsc::UnboundedSender<Input>) {
    tokio::spawn(async move {
        while let Some(news) = news.recv().await {
            let _ = inputs.send(Input::Link(news));
        }
    });
}

/// Refuses a guest that uses more of its processor than this machine has.
pub(super) async fn check_processor(from: &Processor, hardware: &Hardware) -> Result<(), StartError> {
    match crate::host::processor::current().await.and_then(|here| from.mismatch(&here, &hardware.cpu_use())) {
        Some(needed) => {
            let why = format!("it runs with {needed}, which this machine does not have");
            Err(StartError::Move(MoveError::Refused(why)))
        }
        None => Ok(()),
    }
}

impl Driver {
    /// Waits for a guest.
    pub(super) fn receive(&mut self) {
        self.arrival.is_expected = true;
        let (options, start, run) = (self.options.clone(), self.start.clone(), self.run.clone());
        let (node, inputs) = (self.node.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let client = connect_client(&options).await;
            let input = match migration::receive(&client, &options, &node, &start, &run).await {
                Ok(receiver) => Input::Receiving(client, receiver),
                Err(error) => {
                    tracing::error!("cannot wait for the VM: {error}");
                    let _ = inputs.send(Input::Error(error.to_string()));
                    Input::Ended(End::Failed)
                }
            };
            let _ = inputs.send(input);
        });
    }

    pub(super) fn receiving(&mut self, Receiver { link, news }: Receiver) {
        self.arrival.link = Some(link);
        forward(news, self.inputs.clone());
    }

    /// Handles what the process on the other machine says.
    pub(super) fn follow_link(&mut self, news: LinkEvent) -> Option<Event> {
        match news {
            LinkEvent::Message(Message::Guest {
                hardware,
                accelerator,
                is_paused,
                sizes,
                processor,
                hides_arch_capabilities,
            }) => {
                self.start.hides_arch_capabilities = hides_arch_capabilities;
                self.set_hardware(*hardware);
                self.is_paused = is_paused;
                let own = Accelerator::select();
                if own != accelerator {
                    let why = format!("its processors are {accelerator:?}, and here they would be {own:?}");
                    return Some(self.cannot_receive(&StartError::Move(MoveError::Refused(why))));
                }
                self.arrival.processor = processor.filter(|processor| !processor.flags().is_empty());
                self.open_disks(Some(sizes));
            }
            LinkEvent::Message(Message::Stopped) => {
                let ports = self.ports.clone();
                tokio::spawn(async move { attract(&ports).await });
            }
            LinkEvent::Message(Message::Panicked) => self.observed.has_panicked = true,
            LinkEvent::Message(Message::Ready) => {}
            LinkEvent::Message(Message::Failed(why)) => {
                tracing::warn!("the other machine: {why}");
                self.note_error(&MoveError::Refused(why).to_string());
            }
            // It is over when the guest has moved.
            LinkEvent::Lost(error) if self.arrival.is_expected && !self.arrival.is_complete => {
                tracing::warn!("lost the connection with the other machine: {error}");
                self.fail(&format!("lost the connection with the other machine: {error}"));
                if self.qemu.is_none() {
                    return Some(Event::Ended(End::Failed));
                }
            }
            LinkEvent::Lost(error) => {
                tracing::info!("the connection with the other machine is closed: {error}")
            }
        }
        None
    }

    /// Reports why a VM cannot start here, also to the machine from which it was to come.
    pub(super) fn report_failure(&mut self, why: &str) {
        self.note_error(why);
        if let Some(link) = self.arrival.link.as_ref().filter(|_| !self.observed.has_killed) {
            link.tell(Message::Failed(why.to_owned()));
        }
    }

    pub(super) fn cannot_receive(&mut self, error: &StartError) -> Event {
        self.report_failure(&error.to_string());
        cannot_start(error)
    }

    /// QEMU waits for the guest.
    pub(super) fn ready(&mut self, qmp: Arc<Qmp>) {
        self.arrival.qmp = Some(qmp);
        if let Some(link) = &self.arrival.link {
            link.tell(Message::Ready);
        }
    }

    /// Lets a guest go on that has arrived. Its session is accepted, so nobody else writes to its disks any more. Its own
    /// writes wait for the locks.
    pub(super) fn take_over(&mut self) {
        let (Some(disks), Some(qmp)) = (&self.disks, self.arrival.qmp.take()) else { return };
        let (drives, inputs, is_paused) = (disks.drives.clone(), self.inputs.clone(), self.is_paused);
        let admitted = self.gate.settled();
        let go_on = async move {
            admitted.await;
            let gone_on = if is_paused { Ok(()) } else { qmp.execute("cont", json!({})).await.map(drop) };
            let input = match gone_on {
                Ok(()) => Input::Started(qmp),
                Err(error) => Input::Opened(Err(error.into())),
            };
            let _ = inputs.send(input);
        };
        let task = tokio::spawn(async move { tokio::join!(go_on, drives.acquire()) });
        self.opening = Some(task.abort_handle());
    }

    /// Sends the guest to the machine that waits for it.
    pub(super) fn send(&mut self) {
        self.observed.error = None;
        let halt = self.disks.as_ref().and_then(|disks| disks.halt());
        if let Some(growing) = self.growing.take() {
            growing.abort();
        }
        let (Some(client), Some(qmp), Some(live)) =
            (self.client.clone(), self.qmp.clone(), self.changes.live.clone())
        else {
            return drop(self.inputs.send(Input::Guard(Event::NotSent)));
        };
        // If the guest stays, it gets its limits back.
        self.changes.is_asked = true;
        let (options, run) = (self.options.clone(), self.run.clone());
        let inputs = self.inputs.clone();
        let send = async move {
            if let Some(halt) = halt {
                return Err(MoveError::Halted(halt));
            }
            let accelerator = Accelerator::select();
            let begin = async {
                let (start, sizes) = live.lock().await.settle().await?;
                let sent = migration::prepare_with(&client, &options, &start, &run, &qmp, sizes).await?;
                // The link has to be known before QEMU reports anything.
                let _ = inputs.send(Input::Sending(sent));
                Ok(migration::begin(&qmp, accelerator).await?)
            };
            timeout(PATIENCE, begin).await.unwrap_or(Err(MoveError::Stalled(PATIENCE.as_secs())))?;
            let mut told = 0;
            let report = |percent| {
                if percent >= told + PROGRESS_MIN {
                    told = percent;
                    let _ = inputs.send(Input::Guard(Event::Sent(percent)));
                }
            };
            migration::converge(&qmp, accelerator, PATIENCE, report).await
        };
        let inputs = self.inputs.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = send.await {
                let _ = inputs.send(Input::Error(error.to_string()));
                sleep(CAUSE_AHEAD).await;
                let _ = inputs.send(Input::NotSent(error.to_string()));
            }
        });
        self.departure = Some(Departure { task: task.abort_handle(), link: None });
    }

    /// Ends a migration that has failed. QEMU would go on sending, and throttling the guest.
    pub(super) fn not_sent(&mut self, why: &str) -> Option<Event> {
        tracing::error!("cannot move the VM: {why}");
        self.note_error(why);
        let has_begun = self.departure.take().is_some_and(|departure| departure.link.is_some());
        if has_begun && !self.is_handed_over {
            self.cancel();
            return None;
        }
        Some(Event::NotSent)
    }

    pub(super) fn sending(&mut self, sent: migration::Sent) {
        self.is_paused = sent.is_paused;
        if let Some(departure) = &mut self.departure {
            departure.link = Some(sent.link);
            forward(sent.news, self.inputs.clone());
        }
    }

    /// Handles what QEMU says about a guest that moves.
    pub(super) fn follow_migration(&mut self, status: &str) -> Option<Event> {
        tracing::info!(status, "the move");
        match (status, self.arrival.qmp.is_some()) {
            ("completed", true) => {
                self.arrival.is_complete = true;
                Some(Event::Received)
            }
            (_, true) => None,
            ("pre-switchover", false) => self.departure.as_ref().map(|_| Event::Stopped),
            ("failed" | "cancelled", false) => {
                self.departure.take()?;
                self.continue_here();
                Some(Event::NotSent)
            }
            _ => None,
        }
    }

    /// The processors of the guest were stopped.
    pub(super) fn stopped(&self) {
        if let Some(link) = self.departure.as_ref().and_then(|departure| departure.link.as_ref()) {
            tracing::info!("the guest stands still");
            link.tell(Message::Stopped);
        }
    }

    /// Lets a guest go on that was stopped, but not handed over yet.
    fn continue_here(&self) {
        let qmp = self.qmp.clone().filter(|_| !self.is_handed_over && !self.is_paused);
        tokio::spawn(async move {
            if let Some(qmp) = qmp
                && let Err(error) = migration::resume(&qmp).await
            {
                tracing::error!("the guest does not resume: {error}");
            }
        });
    }

    /// Does not send the guest any more.
    pub(super) fn cancel(&mut self) {
        self.departure = None;
        let (qmp, inputs, is_paused) = (self.qmp.clone(), self.inputs.clone(), self.is_paused);
        tokio::spawn(async move {
            if let Some(qmp) = qmp {
                let mut cancelled = migration::cancel(&qmp).await;
                if cancelled.is_ok() && !is_paused {
                    cancelled = migration::resume(&qmp).await;
                }
                if let Err(error) = cancelled {
                    tracing::warn!("cannot end the move: {error}");
                }
            }
            let _ = inputs.send(Input::Guard(Event::NotSent));
        });
    }

    /// Gives the disks up, and has QEMU send the rest of the guest.
    pub(super) fn hand_over(&mut self) {
        self.is_handed_over = true;
        if self.observed.has_panicked
            && let Some(Departure { link: Some(link), .. }) = &self.departure
        {
            link.tell(Message::Panicked);
        }
        let (Some(disks), Some(qmp)) = (&self.disks, self.qmp.clone()) else { return };
        disks.drives.hold();
        if let Some(acquiring) = self.opening.take() {
            acquiring.abort();
        }
        let (drives, silenced, inputs) = (disks.drives.clone(), self.gate.settled(), self.inputs.clone());
        tokio::spawn(async move {
            silenced.await;
            // Whoever runs the guest next may need its locks, but not before all of it has arrived.
            let (finished, released) = tokio::join!(migration::finish(&qmp), drives.release());
            if let Err(error) = released {
                tracing::warn!("cannot release the disks: {error}");
            }
            if let Err(error) = finished {
                tracing::warn!("cannot hand the VM over: {error}");
                let _ = inputs.send(Input::Guard(Event::NotSent));
            }
        });
    }

    /// Asks the monitors whether the guest goes on here.
    pub(super) fn ask_back(&mut self) {
        // Without the connection, QEMU gives the move up.
        self.departure = None;
        let Some(client) = self.client.clone() else { return };
        let (vm, node, incarnation) = (self.start.vm.clone(), self.node.clone(), self.start.incarnation);
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            let command = Command::Return { vm, node, incarnation };
            let mon = client.mon().with_timeout(Duration::MAX);
            let is_accepted = loop {
                match mon.change(Request::Vm(VmCommand::Ha(command.clone()))).await {
                    Ok(_) => break true,
                    Err(CallError::Refused { why, .. }) => {
                        tracing::info!("the guest does not go on here: {why}");
                        break false;
                    }
                    Err(error) => tracing::warn!("the monitors do not answer: {error}; retrying"),
                }
                sleep(RETRY).await;
            };
            let _ = inputs.send(Input::Guard(Event::Returned { is_accepted }));
        });
    }

    /// Lets a guest go on here that was handed over and came back.
    pub(super) fn go_on(&mut self) {
        if !std::mem::take(&mut self.is_handed_over) {
            return;
        }
        let (Some(disks), Some(qmp)) = (&self.disks, self.qmp.clone()) else { return };
        let (drives, is_paused) = (disks.drives.clone(), self.is_paused);
        let task = tokio::spawn(async move {
            drives.acquire().await;
            if !is_paused && let Err(error) = migration::resume(&qmp).await {
                tracing::error!("the guest does not resume: {error}");
            }
        });
        self.opening = Some(task.abort_handle());
    }
}
