//! `daemon.toml`: the configuration of a daemon, with its name, its addresses and the location of its data.

use crate::client::{check_cluster, check_monitors, directory};
use crate::document::{self, Document};
use crate::{ConfError, IdentityFiles};
use cairn_net::{Identity, Listen};
use cairn_types::{EntityKind, EntityName, Fsid, IpAddrs, SocketAddrs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Configuration of a daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DaemonConf {
    /// Path from which it was loaded.
    pub path: PathBuf,
    pub name: EntityName,
    /// Id of the cluster.
    pub fsid: Fsid,
    /// Addresses of the monitors.
    pub monitors: Vec<SocketAddr>,
    /// Addresses at which clients and daemons reach it.
    pub listen: SocketAddrs,
    /// Address on which it listens instead, if the others only lead to it.
    pub bind: Option<IpAddr>,
    /// Path of the file that contains its process id.
    pub pid_file: Option<PathBuf>,
    /// Certificate and key of the daemon.
    pub identity: IdentityFiles,
    /// Settings specific to its kind.
    pub role: Role,
}

/// Settings specific to one kind of daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Role {
    /// A monitor.
    Mon(MonConf),
    Osd(OsdConf),
    Mgr(MgrConf),
}

/// Settings of a monitor.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MonConf {
    /// Directory of its log and checkpoint.
    pub data: PathBuf,
}

/// Settings of an OSD.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OsdConf {
    /// Addresses at which other OSDs reach it.
    pub cluster_listen: SocketAddrs,
    /// File or block device that contains its store.
    pub store: PathBuf,
    /// Size in bytes of the store's file when it is created.
    pub store_bytes: u64,
    /// Memory in bytes for data that was read, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_cache_bytes: Option<usize>,
    /// Memory in bytes for the index of its store, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index_cache_bytes: Option<usize>,
    /// Memory in bytes for the whole OSD, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_target_bytes: Option<u64>,
    /// Whether it returns freed space to its disk, if that is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard: Option<bool>,
    /// Location in the CRUSH hierarchy, by level, such as `host = "n1"`.
    pub location: BTreeMap<String, String>,
}

/// Settings of a mgr.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MgrConf {
    /// Address on which it serves metrics over HTTP.
    pub metrics_listen: SocketAddr,
    /// Address on which it serves the page over HTTPS, if it is not port 7180 of the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web_listen: Option<SocketAddr>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    version: u32,
    name: EntityName,
    fsid: Fsid,
    monitors: Vec<SocketAddr>,
    listen: SocketAddrs,
    #[serde(skip_serializing_if = "Option::is_none")]
    bind: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid_file: Option<PathBuf>,
    identity: IdentityFiles,
    #[serde(skip_serializing_if = "Option::is_none")]
    mon: Option<MonConf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    osd: Option<OsdConf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mgr: Option<MgrConf>,
}

impl Document for Form {
    fn version(&self) -> u32 {
        self.version
    }
}

impl DaemonConf {
    /// Loads and checks a configuration. Relative paths in it are resolved against its directory.
    pub fn load(path: &Path) -> Result<Self, ConfError> {
        let mut conf = Self::read(path)?;
        let dir = directory(path);
        conf.identity = conf.identity.resolved(dir);
        conf.pid_file = conf.pid_file.map(|file| dir.join(file));
        match &mut conf.role {
            Role::Mon(mon) => mon.data = dir.join(&mon.data),
            Role::Osd(osd) => osd.store = dir.join(&osd.store),
            Role::Mgr(_) => {}
        }
        Ok(conf)
    }

    fn read(path: &Path) -> Result<Self, ConfError> {
        let form: Form = document::read(path)?;
        check_monitors(path, &form.monitors)?;
        let kind = form.name.kind();
        let role = match (kind, form.mon, form.osd, form.mgr) {
            (EntityKind::Mon, Some(mon), None, None) => Role::Mon(mon),
            (EntityKind::Osd, None, Some(osd), None) => Role::Osd(osd),
            (EntityKind::Mgr, None, None, Some(mgr)) => Role::Mgr(mgr),
            (EntityKind::Client, ..) => {
                let why = format!("is {}, which is not a daemon", form.name);
                return Err(ConfError::Value { path: path.to_owned(), key: "name", why });
            }
            _ => {
                let why = format!(
                    "is {}, which needs a section [{kind}] and no section of another kind",
                    form.name
                );
                return Err(ConfError::Value { path: path.to_owned(), key: "name", why });
            }
        };
        Ok(DaemonConf {
            path: path.to_owned(),
            name: form.name,
            fsid: form.fsid,
            monitors: form.monitors,
            listen: form.listen,
            bind: form.bind,
            pid_file: form.pid_file,
            identity: form.identity,
            role,
        })
    }

    /// Loads the daemon's certificate and key and the CA certificate. They must match its cluster and name.
    pub fn load_identity(&self) -> Result<Identity, ConfError> {
        let identity = self.identity.load()?;
        check_cluster(&self.path, self.fsid, &identity)?;
        if *identity.name() != self.name {
            let (conf, certificate) = (self.name.clone(), identity.name().clone());
            return Err(ConfError::OtherName { path: self.path.clone(), conf, certificate });
        }
        Ok(identity)
    }

    /// Where it listens for others that use these addresses.
    pub fn at(&self, published: impl Into<SocketAddrs>) -> Listen {
        Listen { published: published.into(), bind: self.bind }
    }

    /// Writes the configuration. Paths are written as they are.
    pub(crate) fn write(&self) -> Result<(), ConfError> {
        let (mut mon, mut osd, mut mgr) = (None, None, None);
        match self.role.clone() {
            Role::Mon(conf) => mon = Some(conf),
            Role::Osd(conf) => osd = Some(conf),
            Role::Mgr(conf) => mgr = Some(conf),
        }
        let form = Form {
            version: document::VERSION,
            name: self.name.clone(),
            fsid: self.fsid,
            monitors: self.monitors.clone(),
            listen: self.listen,
            bind: self.bind,
            pid_file: self.pid_file.clone(),
            identity: self.identity.clone(),
            mon,
            osd,
            mgr,
        };
        document::write(&self.path, &format!("What {} is.", self.name), &form)
            .map_err(|source| ConfError::Write { path: self.path.clone(), source })
    }

    /// Replaces the monitors in an existing configuration.
    pub(crate) fn set_monitors(path: &Path, monitors: &[SocketAddr]) -> Result<(), ConfError> {
        let mut conf = Self::read(path)?;
        conf.monitors = monitors.to_vec();
        conf.write()
    }

    /// Replaces the addresses of the machine in an existing configuration. Ports stay.
    pub(crate) fn set_addresses(
        path: &Path,
        (address, cluster_address): (IpAddrs, IpAddrs),
        bind: Option<IpAddr>,
    ) -> Result<(), ConfError> {
        let mut conf = Self::read(path)?;
        (conf.listen, conf.bind) = (address.at(conf.listen.port()), bind);
        match &mut conf.role {
            Role::Mon(_) => {}
            Role::Osd(osd) => osd.cluster_listen = cluster_address.at(osd.cluster_listen.port()),
            Role::Mgr(mgr) => {
                mgr.metrics_listen.set_ip(address.first);
                mgr.web_listen.as_mut().into_iter().for_each(|listen| listen.set_ip(address.first));
            }
        }
        conf.write()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OSD: &str = r#"version = 1
name = "osd.3"
fsid = "3f2a6c1e-8b1d-4a57-9c0e-5d2f7b8a9c10"
monitors = ["127.0.0.1:6789"]
listen = "127.0.0.1:6800"
pid_file = "../run/osd.3.pid"

[identity]
ca = "../ca/ca.pem"
cert = "cert.pem"
key = "key.pem"

[osd]
cluster_listen = "127.0.0.1:6801"
store = "store"
store_bytes = 1073741824

[osd.location]
host = "n4"
root = "default"
"#;

    fn load(text: &str) -> Result<DaemonConf, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.toml");
        std::fs::write(&path, text).unwrap();
        DaemonConf::load(&path).map_err(|error| error.to_string())
    }

    #[test]
    fn the_configuration_of_an_osd_survives_a_round_trip() {
        let conf = load(OSD).unwrap();
        let dir = conf.path.parent().unwrap();
        let Role::Osd(osd) = &conf.role else { panic!("{conf:?}") };
        assert_eq!(osd.store, dir.join("store"));
        assert_eq!(conf.pid_file, Some(dir.join("../run/osd.3.pid")));
        assert_eq!(osd.location.get("host").map(String::as_str), Some("n4"));

        let again = tempfile::tempdir().unwrap();
        let copy = DaemonConf { path: again.path().join("daemon.toml"), ..conf.clone() };
        copy.write().unwrap();
        assert_eq!(DaemonConf::load(&copy.path).unwrap(), copy);
    }

    #[test]
    fn the_section_must_match_the_name() {
        for (text, says) in [
            (OSD.replace("osd.3\"\nfsid", "mon.a\"\nfsid"), "needs a section [mon]"),
            (OSD.replace("osd.3\"\nfsid", "client.a\"\nfsid"), "is not a daemon"),
            (OSD.replace("osd.3\"\nfsid", "osd.03\"\nfsid"), "line 2, column 8"),
            (OSD.replace("store_bytes", "store_size"), "unknown field `store_size`"),
            (format!("{OSD}\n[mgr]\nmetrics_listen = \"127.0.0.1:1\"\n"), "no section of another kind"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(says) && error.lines().count() == 1, "{error:?} should say {says:?}");
        }
    }
}
