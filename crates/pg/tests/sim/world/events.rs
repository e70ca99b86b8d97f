//! All events, and the part of the world that handles each.

use super::{MS, World};
use cairn_core::Steady;
use cairn_pg::*;
use cairn_types::{Epoch, OsdId};

/// An event of the simulation.
#[derive(Debug)]
pub(super) enum Ev {
    ToOsd {
        to: OsdId,
        life: u64,
        from: OsdId,
        from_life: u64,
        message: Message,
    },
    OpToOsd {
        to: OsdId,
        life: u64,
        op: ClientOp,
    },
    ToClient {
        request: u64,
        reply: Reply,
    },
    MapToOsd(OsdId),
    MapToClient(usize),
    Hardened {
        osd: OsdId,
        life: u64,
        token: PersistToken,
    },
    Execute {
        osd: OsdId,
        life: u64,
        op: ClientOp,
    },
    Read {
        osd: OsdId,
        life: u64,
        token: ReadToken,
        object: ObjectKey,
        from: Progress,
        step_bytes: usize,
        lost: Vec<(u64, u64)>,
        is_delta: bool,
        patch: Option<Patch>,
    },
    BasesChecked {
        osd: OsdId,
        life: u64,
        token: ReadToken,
        are_usable: bool,
    },
    /// The copy of an object is read for a scrub.
    ReadCopy {
        osd: OsdId,
        life: u64,
        token: ReadToken,
        object: ObjectKey,
    },
    /// The primary compares the next object.
    Scrub,
    List {
        osd: OsdId,
        life: u64,
        token: ReadToken,
        range: ListRange,
    },
    /// A slot is granted or refused, if the request is still the same.
    Slot {
        osd: OsdId,
        life: u64,
        reservation: Reservation,
        asked: u64,
        is_refused: bool,
    },
    /// A wake-up, void if the group has chosen another time since.
    Tick {
        osd: OsdId,
        life: u64,
        at: Steady,
    },
    ToMonitor {
        osd: OsdId,
        request: MonitorRequest,
    },
    MarkDown {
        osd: OsdId,
        life: u64,
    },
    Restart(OsdId),
    Boot(OsdId),
    Resume(OsdId),
    Heal(OsdId),
    MapsGoOn(OsdId),
    Send {
        request: u64,
        attempt: u32,
    },
    NewRequest(usize),
    Fault,
    Spoil(OsdId),
}

impl World {
    pub(super) fn dispatch(&mut self, ev: Ev) {
        let local = match &ev {
            Ev::ToOsd { to, life, .. } | Ev::OpToOsd { to, life, .. } => Some((*to, *life)),
            Ev::Hardened { osd, life, .. }
            | Ev::Execute { osd, life, .. }
            | Ev::Read { osd, life, .. }
            | Ev::BasesChecked { osd, life, .. }
            | Ev::ReadCopy { osd, life, .. }
            | Ev::List { osd, life, .. }
            | Ev::Slot { osd, life, .. }
            | Ev::Tick { osd, life, .. } => Some((*osd, *life)),
            Ev::MapToOsd(osd) => Some((*osd, self.nodes[osd].life)),
            _ => None,
        };
        if let Some((osd, life)) = local {
            match self.can_run(osd, life) {
                None => return,
                Some(false) => {
                    self.node(osd).held.push(ev);
                    return;
                }
                Some(true) => {}
            }
        }
        match ev {
            Ev::ToOsd { to, from, from_life, message, life } => {
                if self.nodes[&from].life != from_life {
                    return;
                }
                let cut = self.nodes[&from].isolated || self.nodes[&to].isolated;
                let node = self.node(to);
                if cut {
                    self.cut.entry((from, to)).or_default().push(Ev::ToOsd {
                        to,
                        from,
                        from_life,
                        message,
                        life,
                    });
                } else if node.map_epoch < node.boot_epoch.0 {
                    node.held.push(Ev::ToOsd { to, from, from_life, message, life });
                } else {
                    self.ensure_pg(to);
                    self.drive(to, Event::Message { from, message });
                }
            }
            Ev::OpToOsd { to, op, .. } => {
                if self.nodes[&to].pg.is_some() {
                    self.drive(
                        to,
                        if op.kind == OpKind::Read { Event::ReplicaRead(op) } else { Event::Op(op) },
                    );
                } else {
                    let reply = Reply::NotPrimary(Epoch(self.nodes[&to].map_epoch));
                    self.after(MS, Ev::ToClient { request: op.request.tid, reply });
                }
            }
            Ev::ToClient { request, reply } => self.on_reply(request, reply),
            Ev::MapToOsd(osd) => self.on_map_to_osd(osd),
            Ev::MapToClient(client) => self.clients[client].map_epoch = self.authority.epoch().0,
            Ev::Hardened { osd, token, .. } => {
                let store = &mut self.node(osd).store;
                let count = store.pending.iter().take_while(|txn| txn.token <= token).count();
                if !store.is_stuck {
                    store.harden(count);
                    self.drive(osd, Event::Persisted(token));
                }
            }
            Ev::Execute { osd, op, .. } => self.execute(osd, op),
            Ev::Read { osd, token, object, from, step_bytes, lost, is_delta, patch, .. } => {
                let store = &self.nodes[&osd].store;
                let mut found = store.piece(&object, &from, step_bytes, &lost);
                if is_delta && let Some((_, piece)) = &mut found {
                    match patch {
                        Some(patch) => crate::store::make_patch(&patch, piece),
                        None => store.readable().make_delta(&object, piece),
                    }
                }
                self.drive(osd, Event::ObjectRead { token, object: found });
            }
            Ev::BasesChecked { osd, token, are_usable, .. } => {
                self.drive(osd, Event::BasesChecked { token, are_usable });
            }
            Ev::ReadCopy { osd, token, object, .. } => {
                let copy = self.nodes[&osd].store.scrub(&object);
                self.drive(osd, Event::ObjectScrubbed { token, copy });
            }
            Ev::Scrub => self.scrub_on(),
            Ev::List { osd, token, range, .. } => {
                let objects = self.nodes[&osd].store.readable().list(&range);
                self.drive(osd, Event::Listed { token, objects });
            }
            Ev::Slot { osd, reservation, asked, is_refused, .. } => {
                let node = self.node(osd);
                if node.slots.get(&reservation) != Some(&asked) {
                } else if is_refused {
                    node.slots.remove(&reservation);
                    self.count("refuse a slot");
                    self.drive(osd, Event::ReservationRefused(reservation));
                } else {
                    self.drive(osd, Event::Reserved(reservation));
                }
            }
            Ev::Tick { osd, at, .. } => {
                if self.nodes[&osd].wakes_at == Some(at) {
                    self.drive(osd, Event::Tick);
                }
            }
            Ev::ToMonitor { osd, request } => {
                if !self.nodes[&osd].isolated {
                    match request {
                        MonitorRequest::UpThru(epoch) => self.authority.up_thru(osd, epoch),
                        MonitorRequest::PgTemp(acting) => self.authority.pg_temp(osd, acting),
                    }
                    self.publish_maps();
                }
            }
            Ev::MarkDown { osd, life } => {
                let node = self.node(osd);
                if node.life == life && (!node.alive || node.paused || node.isolated) {
                    self.authority.mark_down(osd);
                    self.publish_maps();
                }
            }
            Ev::Restart(osd) => self.restart(osd),
            Ev::Boot(osd) => {
                let node = &self.nodes[&osd];
                if node.alive && !node.paused && !node.isolated && !self.authority.is_up(osd) {
                    self.boot(osd);
                }
            }
            Ev::Resume(osd) => self.resume(osd),
            Ev::Heal(osd) => self.heal(osd),
            Ev::MapsGoOn(osd) => self.give_maps(osd),
            Ev::Send { request, attempt } => self.send_request(request, attempt),
            Ev::NewRequest(client) => self.new_request(client),
            Ev::Fault => self.random_fault(),
            Ev::Spoil(osd) => self.spoil(osd),
        }
    }
}
