//! The maps of the cluster in Ceph's encoding, with the same epochs.

mod osd_map;

pub use osd_map::whole;

use crate::{Message, RELEASE, addr, encode, list};
use bytes::Bytes;
use cairn_types::{EntityAddr, Epoch, MgrMap, MonMap, OsdMap};
use std::collections::VecDeque;

const MON_MAP: u16 = 4;
const OSD_MAP: u16 = 41;
const MGR_MAP: u16 = 0x704;
/// The features of monitors up to Ceph 16.
const MON_FEATURES: u64 = 0x7f;
/// Bytes of the increments that are kept: a thousand usual ones.
const KEPT_LEN_MAX: usize = 512 << 10;

/// The newest OSD map, and the increments of the consecutive epochs that lead to it.
#[derive(Clone, Debug, Default)]
pub struct History {
    newest: Option<OsdMap>,
    /// The encoding of `newest`, once a client has needed it.
    whole: Option<Bytes>,
    increments: VecDeque<Bytes>,
    kept_len: usize,
}

impl History {
    /// The last map that was pushed.
    pub fn newest(&self) -> Option<&OsdMap> {
        self.newest.as_ref()
    }

    /// Adds a map, unless it is old. After a gap clients get the whole map.
    pub fn push(&mut self, map: &OsdMap) {
        match &self.newest {
            Some(newest) if newest.epoch >= map.epoch => return,
            Some(newest) if newest.epoch.next() == map.epoch => {
                let increment = osd_map::increment(newest, map);
                self.kept_len += increment.len();
                self.increments.push_back(increment);
            }
            _ => *self = History::default(),
        }
        while self.kept_len > KEPT_LEN_MAX {
            self.kept_len -= self.increments.pop_front().map_or(self.kept_len, |oldest| oldest.len());
        }
        (self.newest, self.whole) = (Some(map.clone()), None);
    }

    /// Returns the message that brings a client from the epoch that it has, or from 0, to the newest; `None` if it is
    /// there. A client that gets the whole map sends all of its open requests again.
    pub fn since(&mut self, have: Epoch) -> Option<Message> {
        let map = self.newest.as_ref().filter(|map| map.epoch > have)?;
        let known = self.increments.len().checked_sub((map.epoch.0 - have.0) as usize);
        Some(Message::new(OSD_MAP, 4, 0, |out| {
            out.put(&map.fsid.0);
            // Both end with the oldest epoch to be had. A client skips those before, and asks the monitors for others.
            match known {
                Some(known) => {
                    let increments = self.increments.range(known..).zip(have.0 + 1..);
                    list(out, increments, |out, (bytes, epoch)| _ = out.u32(epoch).bytes(bytes));
                    out.u32(0).u32(1)
                }
                None => {
                    let whole = self.whole.get_or_insert_with(|| whole(map));
                    out.u32(0).u32(1).u32(map.epoch.0).bytes(whole).u32(map.epoch.0)
                }
            };
            out.u32(map.epoch.0).u32(0);
        }))
    }
}

/// Returns the message with a monitor map.
pub fn mon_map(map: &MonMap) -> Message {
    let encoded = encode(|out| {
        out.section(7, 6, |out| {
            out.put(&map.fsid.0).u32(map.epoch.0).time(map.modified).time(map.created);
            out.section(1, 1, |out| _ = out.u64(MON_FEATURES)).section(1, 1, |out| _ = out.u64(0));
            list(out, &map.mons, |out, (name, mon)| {
                out.string(name).section(3, 1, |out| {
                    let addr = mon.addrs.first().map(|addr| EntityAddr { nonce: 0, ..*addr });
                    addr::write_list(out.string(name), addr);
                    out.u16(0);
                });
            });
            list(out, map.mons.keys(), |out, name| _ = out.string(name));
            out.u8(RELEASE);
        });
    });
    Message::new(MON_MAP, 1, 0, |out| _ = out.bytes(&encoded))
}

/// Returns the message with a mgr map: the active mgr, without standbys and modules.
pub fn mgr_map(map: &MgrMap) -> Message {
    let (name, addr) = map.active.as_ref().map_or(("", None), |(name, mgr)| (name.as_str(), Some(mgr.addr)));
    Message::new(MGR_MAP, 1, 0, |out| {
        out.section(6, 6, |out| {
            addr::write_list(out.u32(map.epoch.0), addr);
            out.u64(0).u8(addr.is_some().into()).string(name).put(&[0; 4 * 4]);
        });
    })
}
