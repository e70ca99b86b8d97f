//! The shape of a seed's cluster: its hosts, processes, pool and load.

use crate::network::HostId;
use crate::rng::Rng;
use cairn_types::{Level, OsdId, PoolId};

/// Size of a store's data region, large enough not to get full.
pub const DATA_BYTES: u64 = 38 << 20;
/// Size of a store's log. It is short, so that there are many checkpoints and data is moved out of it.
pub const LOG_BYTES: u64 = 1 << 20;
/// Size of a store's index.
pub const INDEX_BYTES: u64 = 8 << 20;
/// Size of a ballast object, which exists only to take up space.
pub const BALLAST_BYTES: u64 = 16 << 10;

/// The kind of run: the cluster, its load and its faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    /// One group, few objects, and faults that mostly hit its primary or the whole cluster. Finds canaries
    /// fast.
    Narrow,
    /// Two to five monitors, requests that keep their log busy, and faults that mostly hit them.
    Monitors,
    /// A small cluster and few faults: a smoke test.
    Light,
    /// All kinds of faults and load at once.
    Heavy,
    /// Images under the exclusive lock, and faults that mostly hit the clients that use them.
    Images,
    /// Stores too small for what clients write, and faults that force copies to recover in the space that is
    /// left.
    Full,
    /// Many OSDs and groups, large objects at odd offsets, long omaps, crowded groups, and greedy and hostile
    /// clients.
    Wide,
    /// A tight index, which a guest fills with snapshots, writes and discards. Faults are those of `Full`.
    Ageing,
    /// Two pools on unequal disks of two classes. Groups split, CRUSH is edited, and the mgr balances.
    Growth,
    /// One lasting partial fault of the network, during which the cluster must serve.
    Partial,
    /// The same while the cluster grows to between 24 and 100 OSDs and splits its pool.
    PartialWide,
    /// Wide erasure codes that change, under a guest with snapshots that verifies every byte.
    Coded,
    /// The faults of `Narrow` on hard disks, most of which have their logs on flash.
    HardDisks,
    /// Two rooms and a witness, with VMs. A room, the link or the witness fails, and the cluster must serve meanwhile.
    Rooms,
    /// All features at once, under all kinds of faults, while the cluster's level rises.
    Mixed,
}

impl Profile {
    pub const ALL: [Profile; 15] = [
        Profile::Mixed,
        Profile::Rooms,
        Profile::HardDisks,
        Profile::Coded,
        Profile::Narrow,
        Profile::Monitors,
        Profile::Light,
        Profile::Heavy,
        Profile::Images,
        Profile::Full,
        Profile::Wide,
        Profile::Ageing,
        Profile::Growth,
        Profile::Partial,
        Profile::PartialWide,
    ];
}

impl std::str::FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "narrow" => Ok(Profile::Narrow),
            "monitors" => Ok(Profile::Monitors),
            "light" => Ok(Profile::Light),
            "heavy" => Ok(Profile::Heavy),
            "images" => Ok(Profile::Images),
            "full" => Ok(Profile::Full),
            "wide" => Ok(Profile::Wide),
            "ageing" => Ok(Profile::Ageing),
            "growth" => Ok(Profile::Growth),
            "hard-disks" => Ok(Profile::HardDisks),
            "rooms" => Ok(Profile::Rooms),
            "mixed" => Ok(Profile::Mixed),
            "coded" => Ok(Profile::Coded),
            "partial" => Ok(Profile::Partial),
            "partial-wide" => Ok(Profile::PartialWide),
            _ => Err(format!(
                "unknown profile {text}: use narrow, monitors, light, heavy, images, full, wide, ageing, growth, \
                 coded, hard-disks, rooms, mixed, partial or partial-wide"
            )),
        }
    }
}

impl std::fmt::Display for Profile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Profile::Narrow => "narrow",
            Profile::Monitors => "monitors",
            Profile::Light => "light",
            Profile::Heavy => "heavy",
            Profile::Images => "images",
            Profile::Full => "full",
            Profile::Wide => "wide",
            Profile::Ageing => "ageing",
            Profile::Growth => "growth",
            Profile::Rooms => "rooms",
            Profile::Mixed => "mixed",
            Profile::Coded => "coded",
            Profile::HardDisks => "hard-disks",
            Profile::Partial => "partial",
            Profile::PartialWide => "partial-wide",
        })
    }
}

/// One machine, with zero or more OSDs, each with its own disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// The host's number. Its name is `h0`, `h1`…
    pub id: HostId,
    /// The rack's number. Its name is `r0`, `r1`…
    pub rack: u16,
    /// Whether a monitor runs here at the start.
    pub mon: bool,
    /// The OSDs on this host.
    pub osds: Vec<OsdId>,
}

/// Load of unusual size. The first four clients have one role each: the first uses large objects, the second
/// long omaps, the third many small objects, the fourth any operation that a client can send. All others do
/// the same as in other profiles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bulk {
    /// Number of large objects, which are written in cells.
    pub giants: u32,
    /// Cells per large object.
    pub cells: u32,
    /// Bytes per cell. The number is odd, so that cells do not align with blocks of the store.
    pub cell_bytes: u64,
    /// Number of objects with a long omap.
    pub omaps: u32,
    /// Entries per omap.
    pub omap_keys: u32,
    /// Bytes of an entry's value.
    pub omap_value_bytes: u64,
    /// Number of small objects, which are created and deleted in waves.
    pub crowd: u32,
    /// Number of groups that hold all the small objects.
    pub crowd_groups: u32,
    /// Most operations in flight per client with a role.
    pub in_flight: usize,
}

/// Load of a guest with snapshots. It is the first client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ageing {
    /// Number of objects of its disk.
    pub objects: u64,
    /// Size of each, in bytes.
    pub object_bytes: u64,
    /// Whether it also fills the reserve of the index, with small changes marked FULL_TRY.
    pub hoards: bool,
    /// Number of the snapshot from which on the stores are upgraded, so that their index grows; `None`: never.
    pub upgrades_at: Option<u64>,
    /// Whether OSDs store whole maps as often as in other profiles. These then take half of the index.
    pub has_dense_maps: bool,
}

/// Disks that take 8 ms for a random access.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HardDisks {
    /// Whether log and index are on flash.
    pub has_flash_log: bool,
}

/// Two rooms: the racks 0 and 1. The witness has the rack [`Rooms::OUTSIDE`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rooms {
    /// The rack of the preferred one.
    pub preferred: u16,
    /// Time that a message takes from one to the other, or to the witness, in microseconds.
    pub delay_us: u64,
    /// The number of what happens to them, in `plan::rooms`. Only then must they serve during the faults.
    pub case: Option<u64>,
}

impl Rooms {
    pub const OUTSIDE: u16 = 2;
}

/// The cluster of a run, and its load.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shape {
    /// Hosts of the cluster, those with monitors first.
    pub hosts: Vec<Host>,
    /// Number of monitors at the start: 1 to 5.
    pub mons: u16,
    /// Number of OSDs: 2 to 100.
    pub osds: u16,
    /// Number of them, counted from the last, that the plan adds later.
    pub late_osds: u16,
    /// The pool's `size`: its number of copies.
    pub size: u32,
    /// The pool's `min_size`: copies needed to acknowledge a write.
    pub min_size: u32,
    /// Number of placement groups.
    pub pg_num: u32,
    /// Number of clients, each on its own host.
    pub clients: u16,
    /// Number of clients, counted from the last, that only use an image under the exclusive lock.
    pub lockers: u16,
    /// Number of clients, counted from the first, that only read. Writes that wait for a lost replica must
    /// not block them.
    pub readers: u16,
    /// Number of objects that clients write to, each of [`Shape::blocks`] blocks.
    pub objects: u32,
    /// 4 KiB blocks per object.
    pub blocks: u32,
    /// Size of a store's log.
    pub log_bytes: u64,
    /// Size of the first OSD's data region.
    pub data_bytes: u64,
    /// Bytes by which each OSD's data region is smaller than that of the OSD before it.
    pub uneven_bytes: u64,
    /// The data region of each OSD instead, with a CRUSH weight that follows it; empty for none.
    pub disk_bytes: Vec<u64>,
    /// Number of objects of [`BALLAST_BYTES`] that clients create to fill the stores, and delete when a store
    /// is full.
    pub ballast: u32,
    /// Size of a store's index.
    pub index_bytes: u64,
    /// Load of unusual size.
    pub bulk: Option<Bulk>,
    /// The kind of all disks, if they are not flash.
    pub hard_disks: Option<HardDisks>,
    /// The rooms, if the cluster is stretched.
    pub rooms: Option<Rooms>,
    /// Whether clients only write single blocks, as fast as they can.
    pub floods: bool,
    /// Load that fills the index.
    pub ageing: Option<Ageing>,
    /// Whether a mgr reports the state of OSDs and groups to the monitors.
    pub mgr: bool,
    /// Whether there are a second pool, weights and classes, and the mgr splits and moves groups.
    pub grows: bool,
    /// Whether the first client compares every byte with a model, and as many disks are lost in the end as the code allows.
    pub verifies: bool,
    /// Whether OSDs compare all copies about once a minute, instead of weekly.
    pub scrubs: bool,
    /// Whether the stores are encrypted.
    pub encrypts: bool,
    /// The level at which the cluster begins.
    pub level: Level,
    /// Whether clients of images also serve them by iSCSI.
    pub serves_iscsi: bool,
    /// Time during which clients send operations and faults happen, in milliseconds.
    pub busy_ms: u64,
}

/// Largest object that is written in cells.
const GIANT_BYTES_MAX: u64 = 8 << 20;

impl Bulk {
    fn draw(rng: &mut Rng) -> Bulk {
        let cell_bytes = [4_099, 20_001, 69_631, 300_007][rng.below(4) as usize];
        let omap_value_bytes = [8, 200, 4_000][rng.below(3) as usize];
        let omap_bytes = rng.between(1, 24) << 20;
        Bulk {
            giants: rng.between(1, 4) as u32,
            cells: (GIANT_BYTES_MAX / cell_bytes) as u32 - 1,
            cell_bytes,
            omaps: rng.between(1, 2) as u32,
            omap_keys: (omap_bytes / omap_value_bytes).min(20_000) as u32,
            omap_value_bytes,
            crowd: rng.between(500, 5_000) as u32,
            crowd_groups: rng.between(1, 2) as u32,
            in_flight: [6, 32, 128][rng.below(3) as usize],
        }
    }
}

impl Shape {
    /// Draws the shape of a seed's cluster.
    pub fn draw(seed: u64, profile: Profile) -> Shape {
        let encrypts = Rng::fork(seed, "encrypts").permille(250);
        if profile == Profile::Ageing {
            return Shape::aged(seed);
        }
        let rng = &mut Rng::fork(seed, "shape");
        let (mons, osds) = match profile {
            Profile::Narrow => ([1, 3, 3][rng.below(3) as usize], rng.between(3, 4)),
            Profile::Monitors => ([2, 3, 3, 4, 5, 5][rng.below(6) as usize], 3),
            Profile::Light | Profile::Images => ([1, 3][rng.below(2) as usize], rng.between(3, 4)),
            // One store per copy.
            Profile::Full | Profile::Ageing => ([1, 3][rng.below(2) as usize], 3),
            Profile::Heavy => ([1, 2, 3, 3, 3, 4, 5][rng.below(7) as usize], rng.between(3, 12)),
            Profile::Growth => ([1, 1, 3][rng.below(3) as usize], rng.between(4, 6)),
            Profile::Partial | Profile::PartialWide => {
                return Shape::partial(seed, profile == Profile::PartialWide);
            }
            Profile::Coded => return Shape::coded(seed),
            Profile::Rooms => return Shape::in_rooms(seed),
            Profile::Mixed => return Shape::mixed(seed),
            Profile::HardDisks => return Shape::on_hard_disks(seed),
            Profile::Wide => (3, rng.between(60, 66)),
        };
        // There are more OSDs than hosts: some hosts have two or three.
        let osd_hosts = match profile {
            Profile::Wide => rng.between(12, 22),
            _ => rng.between(3, osds.min(6)),
        };
        let host_count = match profile {
            // Some hosts are free for monitors that are added later.
            Profile::Monitors => 6,
            _ => osd_hosts.max(mons),
        };
        let racks = rng.between(1, 3);
        let mut hosts: Vec<Host> = (0..host_count)
            .map(|at| Host {
                id: HostId(at as u16),
                rack: (at % racks) as u16,
                mon: at < mons,
                osds: Vec::new(),
            })
            .collect();
        for osd in 0..osds {
            hosts[(osd % osd_hosts) as usize].osds.push(OsdId(osd as i32));
        }
        if profile == Profile::Monitors {
            return Shape {
                hosts,
                mons: mons as u16,
                osds: osds as u16,
                late_osds: 0,
                size: 2,
                min_size: 1,
                pg_num: 1,
                clients: 1,
                lockers: 0,
                readers: 0,
                objects: 1,
                blocks: 1,
                log_bytes: LOG_BYTES,
                data_bytes: DATA_BYTES,
                uneven_bytes: 0,
                disk_bytes: Vec::new(),
                ballast: 0,
                index_bytes: INDEX_BYTES,
                bulk: None,
                hard_disks: None,
                rooms: None,
                floods: false,
                ageing: None,
                grows: false,
                verifies: false,
                mgr: false,
                scrubs: true,
                encrypts,
                level: Level::NEWEST,
                serves_iscsi: false,
                busy_ms: rng.between(12_000, 20_000),
            };
        }
        if profile == Profile::Narrow {
            return Shape {
                hosts,
                mons: mons as u16,
                osds: osds as u16,
                late_osds: 0,
                size: 3,
                min_size: rng.between(1, 2) as u32,
                pg_num: 1,
                clients: 3,
                lockers: 0,
                readers: 1,
                objects: rng.between(1, 3) as u32,
                blocks: 1,
                log_bytes: LOG_BYTES,
                data_bytes: DATA_BYTES,
                uneven_bytes: 0,
                disk_bytes: Vec::new(),
                ballast: 0,
                index_bytes: INDEX_BYTES,
                bulk: None,
                hard_disks: None,
                rooms: None,
                floods: false,
                ageing: None,
                grows: false,
                verifies: false,
                mgr: false,
                scrubs: true,
                encrypts,
                level: Level::NEWEST,
                serves_iscsi: false,
                busy_ms: rng.between(12_000, 20_000),
            };
        }
        if profile == Profile::Full {
            let data_bytes = rng.between(4, 8) << 20;
            let draw = rng.below(3) as usize;
            return Shape {
                hosts,
                mons: mons as u16,
                osds: osds as u16,
                late_osds: 0,
                size: 3,
                min_size: 2,
                pg_num: [1, 2, 4][draw],
                clients: rng.between(2, 3) as u16,
                lockers: 0,
                readers: 0,
                objects: rng.between(2, 8) as u32,
                blocks: rng.between(1, 4) as u32,
                log_bytes: LOG_BYTES * [8, 4, 1][draw],
                data_bytes,
                // Some copies have less space than their primary, some have more.
                uneven_bytes: [0, data_bytes / 64, data_bytes / 8]
                    [Rng::fork(seed, "uneven").below(3) as usize],
                ballast: (2 * data_bytes / BALLAST_BYTES) as u32,
                disk_bytes: Vec::new(),
                index_bytes: INDEX_BYTES,
                bulk: None,
                hard_disks: None,
                rooms: None,
                floods: false,
                ageing: None,
                grows: false,
                verifies: false,
                mgr: false,
                scrubs: true,
                encrypts,
                level: Level::NEWEST,
                serves_iscsi: false,
                busy_ms: rng.between(30_000, 50_000),
            };
        }
        if profile == Profile::Wide {
            return Shape {
                hosts,
                mons: mons as u16,
                osds: osds as u16,
                late_osds: 0,
                size: 3,
                min_size: 2,
                pg_num: rng.between(1_000, 1_024) as u32,
                clients: 6,
                lockers: 0,
                readers: 0,
                objects: rng.between(40, 200) as u32,
                blocks: rng.between(1, 4) as u32,
                // Requests may be as large as the limits allow: use the smallest log that an OSD accepts, or
                // twice that.
                log_bytes: cairn_osd::core::LOG_BYTES_MIN << rng.below(2),
                // Each OSD grants a share of this space to each of sixty others.
                data_bytes: 32 << 30,
                uneven_bytes: 0,
                disk_bytes: Vec::new(),
                ballast: 0,
                index_bytes: 8 << 30,
                bulk: Some(Bulk::draw(rng)),
                hard_disks: None,
                rooms: None,
                floods: false,
                ageing: None,
                grows: false,
                verifies: false,
                mgr: false,
                scrubs: true,
                encrypts,
                level: Level::NEWEST,
                serves_iscsi: false,
                busy_ms: rng.between(20_000, 30_000),
            };
        }
        let lockers = match profile {
            Profile::Narrow | Profile::Monitors | Profile::Full | Profile::Wide | Profile::Ageing => 0,
            Profile::Light | Profile::Heavy => [0, 0, 1, 2][rng.below(4) as usize],
            Profile::Coded
            | Profile::HardDisks
            | Profile::Rooms
            | Profile::Mixed
            | Profile::Partial
            | Profile::PartialWide => 0,
            Profile::Images => rng.between(2, 3) as u16,
            Profile::Growth => u16::from(rng.permille(150)),
        };
        let others = if profile == Profile::Images { 0 } else { rng.between(1, 3) as u16 };
        let size = if rng.permille(800) { 3 } else { 2 };
        let min_size = if size == 3 && rng.permille(150) { 1 } else { 2 };
        let draw = rng.below(4) as usize;
        let shape = Shape {
            hosts,
            mons: mons as u16,
            osds: osds as u16,
            late_osds: 0,
            size,
            min_size: min_size.min(size),
            pg_num: [1, 2, 4, 8][draw],
            clients: others + lockers,
            lockers,
            readers: 0,
            objects: rng.between(2, 12) as u32,
            blocks: rng.between(1, 4) as u32,
            // With few groups, each group's log is long for a store with a short log.
            log_bytes: if draw < 2 { LOG_BYTES << Rng::fork(seed, "log").below(4) } else { LOG_BYTES },
            data_bytes: DATA_BYTES,
            uneven_bytes: 0,
            disk_bytes: Vec::new(),
            ballast: 0,
            // Snapshots preserve many objects, each with an entry in the index.
            index_bytes: if profile == Profile::Images { 4 * INDEX_BYTES } else { INDEX_BYTES },
            bulk: None,
            hard_disks: None,
            rooms: None,
            floods: false,
            ageing: None,
            grows: false,
            verifies: false,
            mgr: profile == Profile::Heavy && Rng::fork(seed, "mgr").permille(500),
            scrubs: true,
            encrypts,
            level: Level::NEWEST,
            serves_iscsi: false,
            busy_ms: match profile {
                Profile::Heavy => rng.between(20_000, 60_000),
                Profile::Images => rng.between(60_000, 120_000),
                _ => rng.between(8_000, 20_000),
            },
        };
        if profile != Profile::Growth {
            return shape;
        }
        Shape {
            pg_num: rng.between(1, 3) as u32,
            clients: 2 + lockers,
            readers: u16::from(rng.permille(500)),
            blocks: 1,
            uneven_bytes: 3 << 20,
            mgr: true,
            grows: true,
            scrubs: rng.permille(300),
            busy_ms: rng.between(8_000, 13_000),
            ..shape
        }
    }

    /// A cluster that can do without any one host. Two hosts have a witness.
    fn partial(seed: u64, is_wide: bool) -> Shape {
        let rng = &mut Rng::fork(seed, "partial shape");
        let osd_hosts =
            if is_wide { rng.between(6, 12) } else { [2, 3, 3, 3, 4, 5][rng.below(6) as usize] } as u16;
        let most = if seed.is_multiple_of(4) { 100 } else { 28 };
        let osds = if is_wide { rng.between(24, most) as u16 } else { osd_hosts + rng.below(3) as u16 };
        let mons = [3, 3, 3, if osd_hosts < 5 { 3 } else { 5 }, if osd_hosts < 3 { 3 } else { 1 }]
            [rng.below(5) as usize];
        let host = |at: u16| {
            let osds = (0..osds).filter(|osd| osd % osd_hosts == at).map(|osd| OsdId(osd.into()));
            Host { id: HostId(at), rack: 0, mon: at < mons, osds: osds.collect() }
        };
        let size = u32::from(osd_hosts.min(3));
        Shape {
            hosts: (0..osd_hosts.max(mons)).map(host).collect(),
            mons,
            osds,
            late_osds: if is_wide { osds - rng.between(3, 12) as u16 } else { 0 },
            size,
            min_size: size - 1,
            pg_num: if is_wide { u32::from(osds) / 2 } else { rng.between(2, 6) as u32 },
            clients: 1,
            readers: 0,
            objects: if is_wide { 64 } else { 12 },
            data_bytes: if is_wide { 1 << 30 } else { DATA_BYTES },
            index_bytes: if is_wide { 1 << 28 } else { INDEX_BYTES },
            mgr: true,
            scrubs: false,
            // Some runs outlast the time for which the monitors believe a report or a beacon.
            busy_ms: if rng.permille(50) { 90_000 } else { 20_000 },
            ..Shape::draw(seed, Profile::Narrow)
        }
    }

    /// Two machines with monitors in each room, and further ones that make the rooms unequal. The last may only run VMs.
    fn in_rooms(seed: u64) -> Shape {
        let rng = &mut Rng::fork(seed, "rooms");
        let mut racks = vec![0, 1, 0, 1, Rooms::OUTSIDE];
        rng.shuffle(&mut racks[2..]);
        let larger = rng.below(2) as u16;
        racks.extend([&[][..], &[], &[0, 1], &[larger], &[larger; 4]][rng.below(5) as usize]);
        let bare = (racks.len() > 5 && rng.permille(500)).then(|| racks.len() - 1);
        let mut osds = 0;
        let host = |(at, &rack): (usize, &u16)| {
            let first = osds;
            osds += if rack == Rooms::OUTSIDE || bare == Some(at) { 0 } else { 2 };
            Host { id: HostId(at as u16), rack, mon: at < 5, osds: (first..osds).map(OsdId).collect() }
        };
        let (hosts, case) = (racks.iter().enumerate().map(host).collect(), rng.below(10));
        Shape {
            hosts,
            mons: 5,
            osds: osds as u16,
            min_size: 2,
            pg_num: rng.between(8, 16) as u32,
            readers: 0,
            objects: 16,
            rooms: Some(Rooms {
                preferred: rng.below(2) as u16,
                delay_us: rng.between(1_000, 5_000),
                case: Some(case),
            }),
            mgr: true,
            scrubs: false,
            busy_ms: if matches!(case, 0 | 1 | 4) { 25_000 } else { 35_000 },
            // Each of up to 15 primaries holds a credit of it.
            index_bytes: 8 * INDEX_BYTES,
            ..Shape::draw(seed, Profile::Narrow)
        }
    }

    /// Eight OSDs of which the largest has 2.4 times the space of the smallest, on machines that can form two rooms.
    /// Two clients have clones. In some runs, the greedy clients of `Wide` outgrow the caches of the index.
    fn mixed(seed: u64) -> Shape {
        /// Sizes follow the weights of a cluster that grows, which are 12 to 5 of this.
        const UNIT_BYTES: u64 = 128 << 20;
        let rng = &mut Rng::fork(seed, "mixed");
        let mut osds = Vec::from_iter((0..8).map(OsdId));
        rng.shuffle(&mut osds);
        let host = |(at, rack): (usize, u16)| {
            let osds = osds.iter().skip(2 * at).take(2).copied().collect();
            Host { id: HostId(at as u16), rack, mon: true, osds }
        };
        let rooms = Rooms { preferred: rng.below(2) as u16, delay_us: rng.between(200, 5_000), case: None };
        // They are most of a run's work.
        let has_bulk = seed.is_multiple_of(4);
        let cell_bytes = [4_099, 20_001][rng.below(2) as usize];
        let bulk = Bulk {
            cells: ((1 << 20) / cell_bytes) as u32,
            cell_bytes,
            omap_keys: rng.between(2_000, 8_000) as u32,
            omap_value_bytes: 200,
            ..Bulk::draw(rng)
        };
        Shape {
            hosts: [0, 1, 0, 1, Rooms::OUTSIDE].into_iter().enumerate().map(host).collect(),
            mons: 5,
            osds: 8,
            pg_num: rng.between(2, 6) as u32,
            clients: if has_bulk { 7 } else { 4 },
            lockers: 2,
            objects: rng.between(2, 12) as u32,
            data_bytes: 12 * UNIT_BYTES,
            uneven_bytes: UNIT_BYTES,
            // A primary gets a fifteenth of it as credit, which must cover the longest change of an omap.
            index_bytes: 2 << 30,
            bulk: has_bulk.then_some(bulk),
            rooms: rng.permille(500).then_some(rooms),
            mgr: true,
            grows: true,
            scrubs: rng.permille(300),
            level: Level::OLDEST_RUNNING,
            serves_iscsi: true,
            busy_ms: rng.between(15_000, 30_000),
            ..Shape::draw(seed, Profile::Wide)
        }
    }

    /// The host whose paths to the other room a host shares. Clients and hosts without OSDs stand beside the first of a
    /// room, but for the second client, which is outside.
    pub fn uplink_of(&self, host: HostId) -> Option<&Host> {
        match self.hosts.get(usize::from(host.0)) {
            Some(host) if host.rack == Rooms::OUTSIDE => None,
            Some(host) if host.osds.is_empty() => Some(&self.hosts[usize::from(host.rack)]),
            Some(host) => Some(host),
            None => {
                [0, 2].iter().position(|client| self.client_host(*client) == host).map(|at| &self.hosts[at])
            }
        }
    }

    /// Enough blocks that sweeps overtake overwrites.
    fn on_hard_disks(seed: u64) -> Shape {
        let rng = &mut Rng::fork(seed, "hard disks");
        let hard_disks = HardDisks { has_flash_log: rng.permille(850) };
        Shape {
            objects: rng.between(2, 24) as u32,
            blocks: rng.between(1, 24) as u32,
            log_bytes: LOG_BYTES << rng.below(2),
            hard_disks: Some(hard_disks),
            floods: rng.permille(200),
            busy_ms: rng.between(8_000, 14_000),
            ..Shape::draw(seed, Profile::Narrow)
        }
    }

    /// Six or seven OSDs, on as many hosts or on three.
    fn coded(seed: u64) -> Shape {
        let rng = &mut Rng::fork(seed, "coded");
        let osds = rng.between(6, 7) as u16;
        let hosts = if rng.permille(300) { 3 } else { osds };
        let host = |at: u16| {
            let osds = (0..osds).filter(|osd| osd % hosts == at).map(|osd| OsdId(osd.into()));
            Host { id: HostId(at), rack: at % 3, mon: at == 0, osds: osds.collect() }
        };
        Shape {
            hosts: (0..hosts).map(host).collect(),
            mons: 1,
            osds,
            min_size: 2,
            pg_num: rng.between(1, 2) as u32,
            clients: 1,
            readers: 0,
            index_bytes: 4 * INDEX_BYTES,
            verifies: true,
            ..Shape::draw(seed, Profile::Narrow)
        }
    }

    /// The cluster of `Full`, in which the index runs out first, or about when the data region does.
    fn aged(seed: u64) -> Shape {
        let rng = &mut Rng::fork(seed, "ageing");
        let upgrades_at = [None, Some(0), Some(60)][(seed / 50 % 3) as usize];
        let ageing = Ageing {
            objects: rng.between(2, 4),
            object_bytes: 2 << 20,
            hoards: rng.permille(500),
            upgrades_at,
            has_dense_maps: false,
        };
        let data_bytes =
            [ageing.objects * ageing.object_bytes + (2 << 20), DATA_BYTES][rng.below(2) as usize];
        Shape {
            pg_num: rng.between(1, 2) as u32,
            log_bytes: 4 * LOG_BYTES,
            data_bytes,
            uneven_bytes: 0,
            ballast: 8,
            index_bytes: INDEX_BYTES * 3 / 4,
            ageing: Some(ageing),
            // Only those of upgraded stores move blocks.
            scrubs: upgrades_at.is_some(),
            ..Shape::draw(seed, Profile::Full)
        }
    }

    /// The pool of a client's object. The second one is made first, so that clients find both.
    pub(crate) fn pool_of(&self, main: PoolId, number: u32) -> PoolId {
        PoolId(main.0 - i64::from(self.grows && number % 4 == 3))
    }

    pub fn host_of(&self, osd: OsdId) -> Option<&Host> {
        self.hosts.iter().find(|host| host.osds.contains(&osd))
    }

    /// The host of a client. Client hosts are numbered after those of the cluster.
    pub fn client_host(&self, client: u16) -> HostId {
        HostId(self.hosts.len() as u16 + client)
    }

    /// All hosts, including those of clients.
    pub fn all_hosts(&self) -> impl Iterator<Item = HostId> {
        (0..self.hosts.len() as u16 + self.clients).map(HostId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shapes_are_sound_and_differ() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..500 {
            for profile in Profile::ALL {
                let shape = Shape::draw(seed, profile);
                assert_eq!(shape, Shape::draw(seed, profile));
                assert_eq!(shape.hosts.iter().filter(|host| host.mon).count(), usize::from(shape.mons));
                assert_eq!(
                    shape.hosts.iter().map(|host| host.osds.len()).sum::<usize>(),
                    usize::from(shape.osds)
                );
                let with_osds = shape.hosts.iter().filter(|host| !host.osds.is_empty()).count();
                assert!(with_osds >= shape.size as usize && shape.min_size <= shape.size);
                seen.insert((shape.mons, shape.osds, shape.size, shape.min_size, shape.pg_num));
            }
        }
        assert!(seen.len() > 100);
    }
}
