//! Adapters for programs that were written for release 0.1.0.

use crate::{EntityAddr, OsdMap, PgState};
use std::net::IpAddr;

impl EntityAddr {
    /// The address with port 0 and nonce 0, which stands for every process of a host. The blocklist does not accept
    /// it, because it identifies hosts by name.
    #[deprecated(note = "use `Fenced::Host`: a host cannot be fenced by its address")]
    pub fn whole_host(ip: IpAddr) -> Self {
        EntityAddr { socket: (ip, 0).into(), nonce: 0 }
    }

    /// Returns whether port and nonce are 0.
    #[deprecated(note = "match on `Fenced::Host`")]
    pub fn is_whole_host(&self) -> bool {
        self.socket.port() == 0 && self.nonce == 0
    }
}

impl OsdMap {
    /// One above the largest OSD number, or 0 without OSDs.
    #[deprecated(note = "use the last key of `osds`")]
    pub fn max_osd(&self) -> i32 {
        self.osds.keys().next_back().map_or(0, |osd| osd.0 + 1)
    }
}

impl PgState {
    /// The former name of [`Self::RECOVERY_UNFOUND`].
    #[deprecated(note = "use `RECOVERY_UNFOUND` and `BACKFILL_UNFOUND`")]
    pub const UNFOUND: PgState = PgState::RECOVERY_UNFOUND;
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    use super::*;
    use crate::{CrushBlob, Fsid, OsdId, OsdInfo, OsdUuid, Timestamp};

    #[test]
    fn a_whole_host_has_neither_port_nor_nonce() {
        let host = EntityAddr::whole_host([10, 0, 0, 1].into());
        assert_eq!(host.to_string(), "10.0.0.1:0/0");
        assert!(host.is_whole_host());
        for process in ["10.0.0.1:0/7", "10.0.0.1:6800/0"] {
            assert!(!process.parse::<EntityAddr>().unwrap().is_whole_host(), "{process}");
        }
    }

    #[test]
    fn max_osd_includes_unused_numbers() {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp::default(), CrushBlob::new(1, Vec::new()));
        assert_eq!(map.max_osd(), 0);
        for osd in [7, 2] {
            map.osds.insert(OsdId(osd), OsdInfo::new(OsdUuid([osd as u8; 16])));
        }
        assert_eq!(map.max_osd(), 8);
    }

    #[test]
    fn unfound_keeps_its_bit() {
        assert_eq!(PgState::UNFOUND, PgState(1 << 23));
        assert!("active+recovery_unfound".parse::<PgState>().unwrap().has(PgState::UNFOUND));
    }
}
