//! Writes configuration files, has their tool apply them, and rolls both back.

use super::{RESOLV_CONF, Tool};
use crate::network::bridges::network::Network;
use crate::network::bridges::{BridgeError, read_network};
use cairn_mon_api::network_edit::{Cidr, Preview};
use cairn_vm::program::{ProgramError, output};
use serde::{Deserialize, Serialize};
use std::fs::{self, Permissions};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest time until a tool has set a link up. networkd waits for its carrier first.
const SETUP_MAX: Duration = Duration::from_secs(40);
const STEADY: Duration = Duration::from_secs(4);
const INTERVAL: Duration = Duration::from_secs(1);

/// The texts of a file, where it exists.
#[derive(Clone, Serialize, Deserialize)]
pub struct FileChange {
    pub path: PathBuf,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// A change in both directions. A rollback works after any part of the change, or of another rollback.
#[derive(Clone, Serialize, Deserialize)]
pub struct Journal {
    pub(super) tool: Tool,
    pub files: Vec<FileChange>,
    /// The affected links that the old files configure, the lowest first.
    pub up_before: Vec<String>,
    /// The same for the new files.
    pub up_after: Vec<String>,
    pub created: Option<String>,
    pub deleted: Option<String>,
    /// What the affected links had.
    pub former: Vec<Expected>,
}

/// What a link must have afterwards. Both tools can report success without it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Expected {
    pub name: String,
    pub ports: Vec<String>,
    pub addresses: Vec<Cidr>,
    pub gateways: Vec<IpAddr>,
    pub mtu: Option<u32>,
}

pub struct Change {
    pub journal: Journal,
    pub expected: Option<Expected>,
    pub preview: Preview,
}

impl Expected {
    fn missing_port(&self, network: &Network) -> Option<&String> {
        self.ports.iter().find(|port| !network.ports(&self.name).any(|it| it.name == **port))
    }

    fn lacks(&self, network: &Network) -> Option<String> {
        let name = &self.name;
        let Some(link) = network.link(name) else {
            return Some(format!(
                "{name} was not created: the kernel may lack its driver; see `journalctl` on that machine"
            ));
        };
        let port = self.missing_port(network).map(|it| format!("port {it}"));
        let address =
            self.addresses.iter().find(|it| !link.has_address(it.address)).map(|it| format!("address {it}"));
        let gateway = self
            .gateways
            .iter()
            .find(|it| !network.gateways().any(|(known, _)| known == **it))
            .map(|it| format!("gateway {it}"));
        let mtu = self.mtu.filter(|mtu| *mtu != link.mtu).map(|mtu| format!("MTU {mtu}"));
        let cause = if link.has("NO-CARRIER") { ": it has no link" } else { "" };
        Some(format!("{name} did not get {}{cause}", port.or(address).or(gateway).or(mtu)?))
    }
}

impl Change {
    pub async fn apply(&self) -> Result<(), String> {
        self.journal.forward().await.map_err(|error| error.to_string())?;
        self.journal.settle(self.expected.as_slice()).await
    }
}

async fn run(program: &'static str, arguments: &[&str]) -> Result<(), ProgramError> {
    let package = match program {
        "ip" => "iproute2",
        "networkctl" => "systemd",
        _ => "ifupdown",
    };
    output(program, package, arguments, String::new()).await.map(drop)
}

/// For a step whose work may be done already, or that must not hold up the next ones.
async fn attempt(program: &'static str, arguments: &[&str]) {
    if let Err(error) = run(program, arguments).await {
        tracing::info!(%error, ?arguments, "step skipped");
    }
}

async fn delete(device: Option<&String>) {
    if let Some(device) = device {
        attempt("ip", &["link", "delete", "dev", device]).await;
    }
}

fn present(file: &FileChange) -> Option<String> {
    super::bytes::read(&file.path).ok()
}

impl Journal {
    async fn take_down(&self, links: &[String], device: Option<&String>) {
        for link in links.iter().rev().filter(|_| self.tool == Tool::Ifupdown) {
            attempt("ifdown", &["--force", "--ignore-errors", link]).await;
            // `ifup` fails at an address that is there.
            attempt("ip", &["address", "flush", "dev", link, "scope", "global"]).await;
        }
        if self.deletes_early() {
            delete(device).await;
        }
    }

    /// networkd gives a port up if its master goes while the files still name it. A bridge of the node agent has to make
    /// room for the new one.
    fn deletes_early(&self) -> bool {
        self.tool == Tool::Ifupdown || self.created == self.deleted
    }

    async fn reload(&self, device: Option<&String>) -> Result<(), ProgramError> {
        let reloaded = run("networkctl", &["reload"]).await;
        if !self.deletes_early() {
            delete(device).await;
        }
        reloaded
    }

    async fn forward(&self) -> Result<(), BridgeError> {
        self.take_down(&self.up_before, self.deleted.as_ref()).await;
        for FileChange { path, after, .. } in &self.files {
            write(path, after.as_deref()).map_err(|error| BridgeError::File(path.clone(), error))?;
        }
        if self.tool == Tool::Networkd {
            return Ok(self.reload(self.deleted.as_ref()).await?);
        }
        for link in &self.up_after {
            run("ifup", &[link]).await?;
        }
        Ok(())
    }

    /// A file that an operator has changed since. DHCP clients rewrite the resolver's file, so that does not count.
    pub fn edited_file(&self) -> Option<PathBuf> {
        let is_edited = |file: &&FileChange| ![&file.before, &file.after].contains(&&present(file));
        self.files
            .iter()
            .filter(|file| file.path != Path::new(RESOLV_CONF))
            .find(is_edited)
            .map(|file| file.path.clone())
    }

    pub async fn roll_back(&self) -> Result<(), BridgeError> {
        if let Some(file) = self.edited_file() {
            tracing::warn!(
                "a change of the network is not rolled back: somebody has edited {} since",
                file.display()
            );
            return Ok(());
        }
        tracing::warn!(links = ?self.up_after, "rolling back a change of the network");
        // On a full disk this fails while the links are still up.
        let mut staged = Vec::new();
        for file in self.files.iter().filter(|file| present(file) != file.before) {
            staged.push((
                &file.path,
                stage(&file.path, file.before.as_deref())
                    .map_err(|error| BridgeError::File(file.path.clone(), error))?,
            ));
        }
        let all: Vec<String> = self
            .up_after
            .iter()
            .chain(self.up_before.iter().filter(|link| !self.up_after.contains(link)))
            .cloned()
            .collect();
        self.take_down(&all, self.created.as_ref()).await;
        let was_unwritten = staged.is_empty();
        let written = staged.into_iter().try_for_each(|(path, staged)| {
            staged.commit().map_err(|error| BridgeError::File(path.clone(), error))
        });
        // Neither tool resets an MTU that is no longer configured.
        for (link, mtu) in self.former.iter().filter_map(|it| Some((&it.name, it.mtu?))) {
            attempt("ip", &["link", "set", "dev", link, "mtu", &mtu.to_string()]).await;
        }
        if self.tool == Tool::Networkd {
            self.reload(self.created.as_ref()).await?;
        }
        for link in &self.up_before {
            match self.tool {
                // With --force, a VLAN would set its parent up a second time, which takes the cards of a bond down.
                Tool::Ifupdown => attempt("ifup", &["--ignore-errors", link]).await,
                Tool::Networkd if was_unwritten => attempt("networkctl", &["reconfigure", link]).await,
                Tool::Networkd => {}
            }
        }
        if let Err(lack) = self.settle(&self.former).await {
            tracing::error!("the former network configuration is back, but {lack}");
        }
        written
    }

    /// Waits until links have what is expected, and keep it. networkd works in the background, and gives a link up for good if
    /// its carrier goes at the wrong moment, as it does while the cards of a bond restart.
    async fn settle(&self, expected: &[Expected]) -> Result<(), String> {
        let begun = Instant::now();
        let (mut whole_since, mut nudged) = (None, begun);
        loop {
            let network = read_network().await.map_err(|error| error.to_string())?;
            let lacks: Vec<_> = expected.iter().filter_map(|it| Some((it, it.lacks(&network)?))).collect();
            match lacks.first() {
                None if self.tool == Tool::Ifupdown
                    || whole_since.get_or_insert_with(Instant::now).elapsed() > STEADY =>
                {
                    return Ok(());
                }
                None => nudged = Instant::now(),
                Some((_, lack)) if begun.elapsed() > SETUP_MAX => return Err(lack.clone()),
                Some(_) => whole_since = None,
            }
            if self.tool == Tool::Networkd && nudged.elapsed() > SETUP_MAX / 4 {
                for (link, _) in lacks {
                    attempt(
                        "networkctl",
                        &["reconfigure", link.missing_port(&network).unwrap_or(&link.name)],
                    )
                    .await;
                }
                nudged = Instant::now();
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// A file, and the one that takes its place. Without that, it is removed.
struct Staged(PathBuf, Option<PathBuf>);

/// Writes the next text of a file beside it, with its owner and mode. Neither tool reads a name that begins with a dot.
fn stage(path: &Path, text: Option<&str>) -> io::Result<Staged> {
    let Some(text) = text else { return Ok(Staged(path.to_owned(), None)) };
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let next = path.with_file_name(format!(".{}.cairn", path.file_name().unwrap_or_default().display()));
    cairn_conf::replace_file(&next, &super::bytes::encode(text), 0o600)?;
    let old = fs::metadata(&path).ok();
    chown(&next, old.as_ref().map(MetadataExt::uid), old.as_ref().map(MetadataExt::gid))?;
    fs::set_permissions(&next, old.map_or(Permissions::from_mode(0o644), |old| old.permissions()))?;
    fs::File::open(&next)?.sync_all()?;
    Ok(Staged(path, Some(next)))
}

impl Staged {
    fn commit(self) -> io::Result<()> {
        let Staged(path, next) = self;
        next.map_or_else(|| fs::remove_file(&path), |next| fs::rename(next, &path))?;
        fs::File::open(path.with_file_name(""))?.sync_all()
    }
}

fn write(path: &Path, text: Option<&str>) -> io::Result<()> {
    stage(path, text)?.commit()
}
