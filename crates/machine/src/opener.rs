//! What an operator gives to open protected disks while their cluster cannot.

use super::adopt::identify;
use anyhow::{Context, bail};
use cairn_command::error::invalid;
use cairn_store::keys::{DiskKey, HolderKey, KEY_AREA_BYTES, KeyArea, Locked, RecoveryKey};
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::{Path, PathBuf};

/// Longest file with a recovery key.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The file of a share is a key area that belongs to no store.
const NO_STORE: [u8; 16] = [0; 16];

/// The options of commands that open stores.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct RecoveryArg {
    /// File with the recovery key of encrypted disks, or - to type it
    #[arg(long, value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,
    /// A disk of another machine, its file of `cairn store export-share`, or the cluster.key of any machine
    #[arg(long, value_name = "PATH", conflicts_with = "recovery_key")]
    pub unlock_with: Option<PathBuf>,
}

/// What these options have given.
#[derive(Debug, Default)]
pub struct Opener {
    recovery: Option<RecoveryKey>,
    shares: Vec<KeyArea>,
    cluster_keys: Vec<HolderKey>,
    /// The path of `--unlock-with`.
    source: Option<PathBuf>,
}

impl RecoveryArg {
    /// Refuses the key itself in place of a file, before an error or the audit log repeats it.
    pub fn check(&self) -> anyhow::Result<()> {
        let digits = |path: &Path| path.to_string_lossy().bytes().filter(u8::is_ascii_hexdigit).count();
        match self.recovery_key.as_ref().or(self.unlock_with.as_ref()) {
            Some(path) if digits(path) >= 40 && path.components().count() == 1 && !path.exists() => {
                Err(invalid(
                    "--recovery-key takes a file, or - to type the key: remove this command from the shell's history",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether any of the options is given.
    pub fn is_given(&self) -> bool {
        self.recovery_key.is_some() || self.unlock_with.is_some()
    }

    /// Reads what is given. Call it once, since a key may come from the standard input.
    pub fn read(&self) -> anyhow::Result<Opener> {
        self.check()?;
        let recovery = self.recovery_key.as_deref().map(read_recovery_key).transpose()?;
        let mut opener = Opener { recovery, source: self.unlock_with.clone(), ..Opener::default() };
        let Some(path) = &self.unlock_with else { return Ok(opener) };
        let bytes = start_of(path).with_context(|| format!("cannot read {}", path.display()))?;
        if bytes.len() as u64 == FILE_BYTES_MAX {
            opener.shares.extend(identify(path)?.key_area().cloned());
        } else if let Ok(share) = KeyArea::decode(&bytes, &NO_STORE) {
            opener.shares.push(share);
        } else if bytes.len() < KEY_AREA_BYTES && bytes.len() % 32 == 0 && !bytes.is_ascii() {
            opener.cluster_keys = HolderKey::load_all(path)?;
        } else {
            bail!(
                "{} is no disk of an OSD, no whole file of `cairn store export-share`, and no cluster.key; a recovery \
                 key needs --recovery-key",
                path.display()
            );
        }
        Ok(opener)
    }
}

fn start_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
}

fn read_recovery_key(path: &Path) -> anyhow::Result<RecoveryKey> {
    let is_standard = path == Path::new("-");
    let mut bytes = Vec::new();
    let read = if !is_standard {
        start_of(path)
    } else if io::stdin().is_terminal() {
        eprint!("Recovery key: ");
        io::stdin().lock().read_until(b'\n', &mut bytes).map(|_| bytes)
    } else {
        io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
    };
    let name = if is_standard { "standard input".to_owned() } else { path.display().to_string() };
    RecoveryKey::find(&read.with_context(|| format!("cannot read {name}"))?).context(name)
}

/// The file with the share of the machine that has used this disk.
pub fn share_of(device: &Path) -> anyhow::Result<Vec<u8>> {
    let share = identify(device)?.key_area().and_then(KeyArea::with_shares_only);
    let lacks = || format!("{} has no share: only a disk with basic protection has one", device.display());
    Ok(share.with_context(lacks)?.encode(&NO_STORE))
}

impl Opener {
    /// Adds the share on a disk that is at hand anyway.
    pub fn add_share(&mut self, area: Option<&KeyArea>) {
        self.shares.extend(area.cloned());
    }

    /// Those cluster keys of a disk that are known, the newest last.
    pub fn cluster_keys_of(&self, area: &KeyArea) -> Vec<HolderKey> {
        let mut known = self.cluster_keys.clone();
        known.extend(self.shares.iter().flat_map(|share| area.join(share)));
        let wanted = area.basic().into_iter().flat_map(|basic| &basic.keys);
        wanted.filter_map(|public| known.iter().find(|key| key.public() == *public).cloned()).collect()
    }

    /// Returns the key of a store; `None` if no option was given.
    pub fn open(&self, locked: &Locked) -> anyhow::Result<Option<DiskKey>> {
        if let Some(recovery) = &self.recovery {
            return Ok(Some(locked.recover(recovery)?));
        }
        match (locked.open_with(&self.cluster_keys_of(&locked.area)), &self.source) {
            (None, Some(source)) => {
                bail!("{} does not unlock it: it needs {}", source.display(), locked.needs())
            }
            (key, _) => Ok(key),
        }
    }
}
