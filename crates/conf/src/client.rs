//! `cairn.toml`: the configuration of a client, with the addresses of monitors and its credentials.

use crate::document::{self, Document};
use crate::{ConfError, IdentityFiles};
use cairn_net::Identity;
use cairn_types::Fsid;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

/// Environment variable that contains the path of the configuration.
pub const CONF_ENV: &str = "CAIRN_CONF";
/// Path of the configuration that `cairn up` creates, relative to the directory in which it was called.
pub const LOCAL_CONF: &str = ".cairn/cairn.toml";
/// Path of the configuration on a machine that belongs to a cluster.
pub const SYSTEM_CONF: &str = "/etc/cairn/cairn.toml";

/// Maximum number of monitor addresses.
pub(crate) const MONITORS_MAX: usize = 64;

/// Configuration of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientConf {
    /// Path from which it was loaded.
    pub path: PathBuf,
    /// Id of the cluster.
    pub fsid: Fsid,
    /// Addresses of monitors. A single reachable one is sufficient.
    pub monitors: Vec<SocketAddr>,
    /// Certificate and key of the client.
    pub identity: IdentityFiles,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    version: u32,
    fsid: Fsid,
    monitors: Vec<SocketAddr>,
    identity: IdentityFiles,
}

impl Document for Form {
    fn version(&self) -> u32 {
        self.version
    }
}

/// Returns the path of the configuration to use. The order is: `named` (from the command line), `env` (from
/// [`CONF_ENV`]), [`LOCAL_CONF`], [`SYSTEM_CONF`]. A path from the first two must exist.
pub fn find(named: Option<&Path>, env: Option<&Path>) -> Result<PathBuf, ConfError> {
    find_among(named.or(env), &[LOCAL_CONF, SYSTEM_CONF].map(Path::new))
}

fn find_among(named: Option<&Path>, usual: &[&Path]) -> Result<PathBuf, ConfError> {
    if let Some(path) = named {
        return if path.exists() {
            Ok(path.to_owned())
        } else {
            Err(ConfError::Missing { path: path.to_owned() })
        };
    }
    // A file that this user may not see is found, and reading it says why it cannot be used.
    let found = usual.iter().find(|path| !matches!(path.try_exists(), Ok(false)));
    let looked = || usual.iter().map(|path| path.to_path_buf()).collect();
    found.map(|path| path.to_path_buf()).ok_or_else(|| ConfError::NotFound { looked: looked() })
}

impl ClientConf {
    /// Loads and checks a configuration. Relative paths in it are resolved against its directory. For a symbolic
    /// link, that is the directory of its target.
    pub fn load(path: &Path) -> Result<Self, ConfError> {
        let target = std::fs::read_link(path).map(|target| directory(path).join(target));
        let path = target.as_deref().unwrap_or(path);
        let form: Form = document::read(path)?;
        check_monitors(path, &form.monitors)?;
        Ok(ClientConf {
            path: path.to_owned(),
            fsid: form.fsid,
            monitors: form.monitors,
            identity: form.identity.resolved(directory(path)),
        })
    }

    /// Loads the client's certificate and key and the CA certificate. They must belong to the cluster of the
    /// configuration.
    pub fn load_identity(&self) -> Result<Identity, ConfError> {
        let identity = self.identity.load()?;
        check_cluster(&self.path, self.fsid, &identity)?;
        Ok(identity)
    }

    /// Writes the configuration. The paths of the identity are written as they are.
    pub(crate) fn write(&self) -> Result<(), ConfError> {
        let form = Form {
            version: document::VERSION,
            fsid: self.fsid,
            monitors: self.monitors.clone(),
            identity: self.identity.clone(),
        };
        document::write(&self.path, "How a client reaches this cluster.", &form)
            .map_err(|source| ConfError::Write { path: self.path.clone(), source })
    }

    /// Replaces the monitors in the file of a standalone client, which several processes and users may share. It keeps
    /// its owner and mode. A link, a read-only file and one with an operator's comments stay as they are.
    pub fn store_monitors(&self, monitors: &[SocketAddr]) -> Result<(), ConfError> {
        let path = &self.path;
        check_monitors(path, monitors)?;
        let failed = |source| ConfError::Write { path: path.clone(), source };
        let dir = std::fs::File::open(directory(path).join(".")).map_err(failed)?;
        flock(&dir, FlockOperation::NonBlockingLockExclusive).map_err(|error| failed(error.into()))?;
        let before = path.symlink_metadata().map_err(failed)?;
        // The first line is the comment that `write` adds.
        let has_comments = document::read_text(path)?.lines().skip(1).any(|line| line.contains('#'));
        if before.is_symlink() || before.permissions().readonly() || has_comments {
            return Ok(());
        }
        ClientConf::set_monitors(path, monitors)?;
        chown(path, Some(before.uid()), Some(before.gid())).map_err(failed)?;
        std::fs::set_permissions(path, before.permissions()).map_err(failed)
    }

    /// Replaces the monitors in an existing configuration.
    pub(crate) fn set_monitors(path: &Path, monitors: &[SocketAddr]) -> Result<(), ConfError> {
        let form: Form = document::read(path)?;
        let (fsid, identity) = (form.fsid, form.identity);
        ClientConf { path: path.to_owned(), fsid, monitors: monitors.to_vec(), identity }.write()
    }
}

/// Returns the directory that contains a file.
pub(crate) fn directory(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

pub(crate) fn check_monitors(path: &Path, monitors: &[SocketAddr]) -> Result<(), ConfError> {
    let bad = |why: String| Err(ConfError::Value { path: path.to_owned(), key: "monitors", why });
    match monitors {
        [] => bad("is empty; add at least one address, such as \"127.0.0.1:6789\"".to_owned()),
        all if all.len() > MONITORS_MAX => {
            bad(format!("has {} addresses: must be at most {MONITORS_MAX}", all.len()))
        }
        all => match all.iter().find(|addr| addr.port() == 0) {
            Some(addr) => bad(format!("has the address {addr}, which has no port")),
            None => Ok(()),
        },
    }
}

pub(crate) fn check_cluster(path: &Path, conf: Fsid, identity: &Identity) -> Result<(), ConfError> {
    let certificate = identity.fsid();
    if certificate == conf {
        return Ok(());
    }
    Err(ConfError::OtherCluster { path: path.to_owned(), conf, certificate })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"version = 1
fsid = "3f2a6c1e-8b1d-4a57-9c0e-5d2f7b8a9c10"
monitors = ["127.0.0.1:6789", "[::1]:6789"]

[identity]
ca = "ca/ca.pem"
cert = "/etc/cairn/cert.pem"
key = "key.pem"
"#;

    fn load(text: &str) -> Result<ClientConf, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cairn.toml");
        std::fs::write(&path, text).unwrap();
        let prefix = format!("{}/", dir.path().display());
        ClientConf::load(&path).map_err(|error| error.to_string().replace(&prefix, ""))
    }

    #[test]
    fn relative_paths_start_at_the_directory_of_the_file() {
        let conf = load(GOOD).unwrap();
        let dir = conf.path.parent().unwrap();
        assert_eq!(conf.identity.ca, dir.join("ca/ca.pem"));
        assert_eq!(conf.identity.cert, Path::new("/etc/cairn/cert.pem"));
        assert_eq!(conf.monitors.len(), 2);
    }

    #[test]
    fn new_monitors_do_not_replace_a_file_that_an_operator_keeps() {
        use std::os::unix::fs::{PermissionsExt, symlink};
        let dir = tempfile::tempdir().unwrap();
        for (name, more, mode) in
            [("plain", "", 0o640), ("read-only", "", 0o444), ("edited", "# by tunnel\n", 0o644)]
        {
            std::fs::write(dir.path().join(name), format!("# About.\n{GOOD}{more}")).unwrap();
            std::fs::set_permissions(dir.path().join(name), PermissionsExt::from_mode(mode)).unwrap();
        }
        symlink("plain", dir.path().join("link")).unwrap();
        // `load` follows one link.
        symlink("link", dir.path().join("chain")).unwrap();
        let monitors = ["127.0.0.2:6789".parse().unwrap()];
        let is_replaced = |name| {
            let path = dir.path().join(name);
            ClientConf::load(&path).unwrap().store_monitors(&monitors).unwrap();
            ClientConf::load(&path).unwrap().monitors == monitors
        };
        assert_eq!(["chain", "read-only", "edited", "link"].map(is_replaced), [false, false, false, true]);
        assert!(dir.path().join("link").is_symlink());
        assert_eq!(dir.path().join("plain").metadata().unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn errors_name_their_position_in_the_file() {
        let cases = [
            (GOOD.replace("= [", "= "), "cairn.toml, line 3, column "),
            (GOOD.replace("[::1]:6789", "nowhere"), "cairn.toml, line 3, column 31: "),
            (GOOD.replace("fsid", "fsidd"), "cairn.toml, line 2, column 1: unknown field `fsidd`"),
            (GOOD.replace("3f2a6c1e-", "3f2a"), "cairn.toml, line 2, column 8: "),
            (GOOD.replace("key = ", "kee = "), "cairn.toml, line 8, column 1: unknown field `kee`"),
            (GOOD.replace("key = \"key.pem\"", ""), "missing field `key`"),
            (GOOD.replace("version = 1\n", ""), "missing field `version`"),
            (GOOD.replace("version = 1", "version = 2\nnew = true"), "has format version 2"),
            (GOOD.replace("version = 1", "version = 0"), "has format version 0"),
            (GOOD.replace("[\"127.0.0.1:6789\", \"[::1]:6789\"]", "[]"), "monitors is empty"),
            (GOOD.replace("127.0.0.1:6789", "127.0.0.1:0"), "127.0.0.1:0, which has no port"),
            (String::from("\u{0}"), "cairn.toml, line 1, column 2: "),
        ];
        for (text, says) in cases {
            let error = load(&text).unwrap_err();
            assert!(error.contains(says) && error.lines().count() == 1, "{error:?} should say {says:?}");
        }
    }

    #[test]
    fn an_explicit_path_takes_precedence_and_must_exist() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
        let usual = [first.as_path(), second.as_path()];
        assert!(matches!(find_among(None, &usual), Err(ConfError::NotFound { looked }) if looked == usual));
        std::fs::write(&second, "").unwrap();
        assert_eq!(find_among(None, &usual).unwrap(), second);
        std::fs::write(&first, "").unwrap();
        assert_eq!(find_among(None, &usual).unwrap(), first);
        assert_eq!(find_among(Some(&second), &usual).unwrap(), second);
        let missing = dir.path().join("third");
        assert!(matches!(find_among(Some(&missing), &usual), Err(ConfError::Missing { .. })));
        // The command line takes precedence over the environment.
        assert_eq!(find(Some(&first), Some(&missing)).unwrap(), first);
        assert!(matches!(find(None, Some(&missing)), Err(ConfError::Missing { .. })));
    }
}
