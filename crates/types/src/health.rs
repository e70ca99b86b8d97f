//! Cluster health as a list of failed checks, with the codes that operators know from Ceph.

use crate::Level;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Severity of a failed check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Severity {
    /// The cluster serves I/O but needs attention.
    #[serde(rename = "HEALTH_WARN")]
    Warning,
    /// Some I/O is blocked, or data is at risk.
    #[serde(rename = "HEALTH_ERR")]
    Error,
}

/// Overall health: that of the most severe failed check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum HealthStatus {
    /// No check fails.
    #[default]
    #[serde(rename = "HEALTH_OK")]
    Ok,
    /// At least one warning, no error.
    #[serde(rename = "HEALTH_WARN")]
    Warning,
    /// At least one error.
    #[serde(rename = "HEALTH_ERR")]
    Error,
}

impl From<Severity> for HealthStatus {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Warning => HealthStatus::Warning,
            Severity::Error => HealthStatus::Error,
        }
    }
}

impl fmt::Display for HealthStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            HealthStatus::Ok => "HEALTH_OK",
            HealthStatus::Warning => "HEALTH_WARN",
            HealthStatus::Error => "HEALTH_ERR",
        })
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $text:literal,)*) => {
        /// Subject of a health check.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum HealthCode {
            $($(#[$doc])* $variant,)*
            /// A code of a newer release. It is displayed and passed on under its own name.
            Unknown(UnknownCode),
        }

        impl HealthCode {
            /// All codes, in display order.
            pub const ALL: &'static [HealthCode] = &[$(HealthCode::$variant),*];

            /// The code as operators write it, such as `OSD_DOWN`. Only `to_string` has that of an unknown one.
            pub fn as_str(self) -> &'static str {
                match self { $(HealthCode::$variant => $text,)* HealthCode::Unknown(_) => "UNKNOWN" }
            }
        }
    };
}

codes! {
    /// No OSD of one of two rooms is up.
    RoomDark = "ROOM_DARK",
    /// A machine does not answer.
    NodeDown = "NODE_DOWN",
    /// A machine is being serviced.
    NodeMaintenance = "NODE_MAINTENANCE",
    /// A machine answers on only one of its addresses.
    NodeAddressUnreachable = "NODE_ADDRESS_UNREACHABLE",
    /// A VM does not run although it should.
    VmDown = "VM_DOWN",
    /// A VM would have no place if its machine were lost.
    VmUnprotected = "VM_UNPROTECTED",
    /// A monitor is not in the quorum.
    MonDown = "MON_DOWN",
    /// No mgr is active.
    MgrDown = "MGR_DOWN",
    /// An OSD is down but not marked out.
    OsdDown = "OSD_DOWN",
    /// Every OSD of a host is down.
    OsdHostDown = "OSD_HOST_DOWN",
    /// An OSD repeatedly goes down and comes back.
    OsdFlapping = "OSD_FLAPPING",
    /// An OSD is full, so clients cannot write.
    OsdFull = "OSD_FULL",
    /// An OSD is too full to accept backfill.
    OsdBackfillFull = "OSD_BACKFILLFULL",
    /// An OSD is nearly full.
    OsdNearFull = "OSD_NEARFULL",
    /// Cluster flags such as `noout` are set.
    OsdMapFlags = "OSDMAP_FLAGS",
    /// There are fewer OSDs than copies in some pool.
    TooFewOsds = "TOO_FEW_OSDS",
    /// Operations have waited too long in an OSD.
    SlowOps = "SLOW_OPS",
    /// An OSD answers on only one of the two networks.
    OsdUnreachable = "OSD_UNREACHABLE",
    /// A disk is much slower than others of its class.
    OsdSlowDisk = "OSD_SLOW_DISK",
    /// The disk of an OSD damages objects repeatedly.
    OsdTooManyRepairs = "OSD_TOO_MANY_REPAIRS",
    /// Placement groups do not serve I/O.
    PgAvailability = "PG_AVAILABILITY",
    /// Objects have fewer copies than they should.
    PgDegraded = "PG_DEGRADED",
    /// Recovery waits for free space.
    PgRecoveryFull = "PG_RECOVERY_FULL",
    /// Backfill waits for free space.
    PgBackfillFull = "PG_BACKFILL_FULL",
    /// Copies of an object differ.
    PgDamaged = "PG_DAMAGED",
    /// The copies of placement groups were not compared for a long time.
    PgNotScrubbed = "PG_NOT_DEEP_SCRUBBED",
    /// An object has no known copy.
    ObjectUnfound = "OBJECT_UNFOUND",
    /// Copies are on OSDs that should not hold them.
    ObjectMisplaced = "OBJECT_MISPLACED",
    /// A pool has reached its quota.
    PoolFull = "POOL_FULL",
    /// A pool has nearly reached its quota.
    PoolNearFull = "POOL_NEAR_FULL",
    /// A pool has fewer placement groups than it should.
    PoolTooFewPgs = "POOL_TOO_FEW_PGS",
    /// A pool keeps only one copy of each object.
    PoolNoRedundancy = "POOL_NO_REDUNDANCY",
    /// A pool has no application set.
    PoolAppNotEnabled = "POOL_APP_NOT_ENABLED",
    /// OSDs hold more placement groups than they should.
    TooManyPgs = "TOO_MANY_PGS",
    /// A certificate expires soon.
    AuthExpires = "AUTH_EXPIRES",
    /// Notices do not reach a target.
    NotifyFailed = "NOTIFY_FAILED",
    /// An image does not get its scheduled snapshots.
    ScheduleFailed = "SCHEDULE_FAILED",
    /// The cluster's processes run different builds, or another one than is installed.
    MixedVersions = "MIXED_VERSIONS",
    /// A VM, a schedule or a clone refers to an image that does not exist.
    ImageMissing = "IMAGE_MISSING",
    /// Too few machines can sign certificates.
    AuthSigners = "AUTH_SIGNERS",
    /// A machine's clock disagrees with those of the monitors.
    NodeClockSkew = "NODE_CLOCK_SKEW",
    /// The host does not carry or fence a guest's packets.
    VmNetwork = "VM_NETWORK",
    /// A VM has a process, but its guest has panicked or waits for space.
    VmHalted = "VM_HALTED",
    /// A VM is emulated because its machine lacks KVM.
    VmEmulated = "VM_EMULATED",
    /// A pool uses disks of several device classes.
    PoolMixedClasses = "POOL_MIXED_CLASSES",
    /// A machine gets no data until it has a rack.
    NodeNoRack = "NODE_NO_RACK",
    /// The network between machines that both run is cut, loses packets, or drops large ones.
    NetworkFault = "NETWORK_FAULT",
    /// A daemon has crashed, and nobody has acknowledged that.
    RecentCrash = "RECENT_CRASH",
    /// The loss of one rack would end the quorum, or a witness has no vote.
    MonPlacement = "MON_PLACEMENT",
    /// The rule of a pool may choose two OSDs of one disk.
    PoolSharedDisk = "POOL_SHARED_DISK",
    /// All disks with the newest data of a placement group are lost.
    PgLost = "PG_LOST",
    /// Images have lost data, and nobody has acknowledged that.
    ImageHoles = "IMAGE_HOLES",
    /// The file system with a machine's monitor and logs is nearly full.
    NodeDiskLow = "NODE_DISK_LOW",
    /// A disk reports that it fails, is worn or is too hot.
    DeviceHealth = "DEVICE_HEALTH",
    /// A part of an OSD's index has no intact copy.
    OsdIndexDamaged = "OSD_INDEX_DAMAGED",
    /// An encrypted OSD waits for its key.
    OsdLocked = "OSD_LOCKED",
    /// Key protection is on, but does not cover all OSDs, or has too few machines.
    KeyProtection = "KEY_PROTECTION",
    /// A backup of a VM cannot be restored.
    BackupDamaged = "BACKUP_DAMAGED",
    /// A VM that is backed up has no recent backup that can be restored.
    BackupMissing = "BACKUP_MISSING",
    /// Erasure-coded data lacks some of its shards.
    ShardsDegraded = "SHARDS_DEGRADED",
    /// Erasure-coded data has too few shards to be read.
    ShardsUnavailable = "SHARDS_UNAVAILABLE",
    /// Shards cannot be placed as their code demands, or there is no room to unfold them.
    CodingStuck = "CODING_STUCK",
    /// A pool of three or more replicas acknowledges writes that only one disk has.
    PoolMinSize = "POOL_MIN_SIZE",
    /// OSDs that count as up have stopped reporting, so the other checks rest on old news.
    OsdSilent = "OSD_SILENT",
    /// The other OSDs have no room to restore what one disk holds.
    PoolCannotHeal = "POOL_CANNOT_HEAL",
    /// A disk fails reads.
    OsdReadErrors = "OSD_READ_ERRORS",
    /// Writes wait for space or are refused, although no OSD counts as full.
    WritesLackSpace = "WRITES_LACK_SPACE",
    /// A VM runs, but the probe of its service fails.
    VmService = "VM_SERVICE",
    /// The loss of one of two rooms would lose data, or the quorum.
    RoomRedundancy = "ROOM_REDUNDANCY",
    /// An iSCSI gateway is silent, or cannot listen.
    IscsiGateway = "ISCSI_GATEWAY",
    /// An iSCSI target or a LUN is not served.
    IscsiDown = "ISCSI_DOWN",
}

/// The name of a health code that this program does not have: capital letters, digits and `_`, padded with zeros.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct UnknownCode([u8; 40]);

impl UnknownCode {
    fn new(name: &str) -> Option<UnknownCode> {
        let mut padded = [0; 40];
        padded.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
        let is_name =
            name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
        (is_name && !name.is_empty()).then_some(UnknownCode(padded))
    }
}

impl HealthCode {
    /// The level of a value with this code. Release 0.3.0 rejects a later code in a value of level 1.
    fn level(self) -> Level {
        if (HealthCode::NodeDown..=HealthCode::ScheduleFailed).contains(&self) {
            Level::FIRST
        } else {
            Level(2)
        }
    }
}

impl fmt::Display for HealthCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HealthCode::Unknown(name) => f.write_str(String::from_utf8_lossy(&name.0).trim_end_matches('\0')),
            known => f.write_str(known.as_str()),
        }
    }
}

/// Error from parsing a [`HealthCode`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseHealthCodeError;

impl fmt::Display for ParseHealthCodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("unknown health code; `cairn health` prints the current ones, such as OSD_DOWN")
    }
}

impl std::error::Error for ParseHealthCodeError {}

impl FromStr for HealthCode {
    type Err = ParseHealthCodeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.iter().find(|code| code.as_str() == text).copied().ok_or(ParseHealthCodeError)
    }
}

impl Serialize for HealthCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            self.level().need()?;
        }
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for HealthCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let code = name.parse().ok().or_else(|| UnknownCode::new(&name).map(HealthCode::Unknown));
        code.ok_or_else(|| de::Error::custom("not a valid HealthCode"))
    }
}

/// A failed check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Severity of the problem.
    pub severity: Severity,
    /// The problem in one line.
    pub summary: String,
    /// Number of affected things, such as OSDs or groups.
    pub count: u64,
    /// The affected things, one line each. The list is bounded and may be shorter than `count`.
    pub detail: Vec<String>,
    /// Suggestion for the operator.
    pub next_step: String,
}

/// All checks that fail.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Health {
    /// Severity of the worst check.
    pub status: HealthStatus,
    /// Failed checks by code.
    pub checks: BTreeMap<HealthCode, HealthCheck>,
}

impl Health {
    /// Adds a failed check and raises the overall status to its severity.
    pub fn add(&mut self, code: HealthCode, check: HealthCheck) {
        self.status = self.status.max(check.severity.into());
        self.checks.insert(code, check);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_print_as_they_parse_and_the_worst_check_is_the_status() {
        for &code in HealthCode::ALL {
            assert_eq!(code.as_str().parse(), Ok(code));
        }
        assert!("OSD_DWN".parse::<HealthCode>().is_err());
        let check = |severity| HealthCheck {
            severity,
            summary: String::new(),
            count: 1,
            detail: Vec::new(),
            next_step: String::new(),
        };
        let mut health = Health::default();
        health.add(HealthCode::OsdFull, check(Severity::Error));
        health.add(HealthCode::OsdDown, check(Severity::Warning));
        assert_eq!(health.status, HealthStatus::Error);
        assert!(
            serde_json::to_string(&health)
                .unwrap()
                .starts_with(r#"{"status":"HEALTH_ERR","checks":{"OSD_DOWN":"#)
        );
    }
}
