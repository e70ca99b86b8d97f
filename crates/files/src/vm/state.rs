//! EFI variables and TPM state, out of the volumes in which hypervisors keep them.

use super::DiskKind;
use crate::channel::read_image;
use anyhow::{Context, bail, ensure};
use cairn_client::Pool;
use cairn_client::image::Image;

/// Proxmox's volumes have at most 4 MiB, but some storages round that up.
const VOLUME_LEN_MAX: u64 = 32 << 20;
/// Starts the file of swtpm's linear backend.
const LINEAR_MAGIC: &[u8] = b"nilmptws";

/// What firmware and TPM have stored. A part is `None` if it is missing or was never written.
#[derive(Default)]
pub struct State {
    /// OVMF's variable store without padding: 528 KiB for the firmware of 4 MiB, 128 KiB for that of 2 MiB.
    pub efi_variables: Option<Vec<u8>>,
    /// The content of swtpm's `tpm2-00.permall`.
    pub tpm: Option<Vec<u8>>,
}

impl State {
    /// Takes one part from a volume that is in a pool already.
    pub async fn read_image(&mut self, kind: DiskKind, image: &Image<Pool>) -> anyhow::Result<()> {
        let read = async { self.set(kind, &read_image(image, 0, checked_len(image.size())?).await?) };
        read.await.with_context(|| format!("cannot import image {}", image.info().name))
    }

    pub(super) fn set(&mut self, kind: DiskKind, volume: &[u8]) -> anyhow::Result<()> {
        match kind {
            DiskKind::Disk | DiskKind::Cdrom => bail!("it holds neither EFI variables nor TPM state"),
            _ if volume.iter().all(|byte| *byte == 0) => {}
            DiskKind::EfiVariables => {
                let store = variable_store(volume)
                    .context("the EFI variables are truncated, or not those of OVMF")?;
                self.efi_variables = Some(store.to_vec());
            }
            DiskKind::TpmState => {
                let blob =
                    permanent_state(volume).context("the TPM state is truncated, or not that of swtpm")?;
                ensure!(
                    field(blob, 4).is_none_or(|flags| flags == [0, 0]),
                    "the TPM state is encrypted; import the VM without it"
                );
                self.tpm = (!blob.is_empty()).then(|| blob.to_vec());
            }
        }
        Ok(())
    }
}

pub fn checked_len(size: u64) -> anyhow::Result<usize> {
    ensure!(size <= VOLUME_LEN_MAX, "it has {size} bytes: must be at most {} MiB", VOLUME_LEN_MAX >> 20);
    Ok(size as usize)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// The store is a firmware volume, whose header has its length.
fn variable_store(volume: &[u8]) -> Option<&[u8]> {
    let store = volume.get(..u64::from_le_bytes(field(volume, 32)?).try_into().ok()?)?;
    (field(store, 40)? == *b"_FVH").then_some(store)
}

fn permanent_state(mut bytes: &[u8]) -> Option<&[u8]> {
    if bytes.starts_with(LINEAR_MAGIC) {
        // The first entry of the table is the permanent state. Offset 0 means that it has none.
        let word = |at| field(bytes, at).map(|word| u32::from_le_bytes(word) as usize);
        bytes = match (bytes.get(8)?, word(12)?, word(16)?) {
            (1, 0, _) => return Some(&[]),
            (1, offset, len) => bytes.get(offset..)?.get(..len)?,
            _ => return None,
        };
    }
    // The blob's header: version, oldest reader, its own length, flags, and the whole length.
    let blob = bytes.get(..u32::from_be_bytes(field(bytes, 6)?) as usize)?;
    matches!(field::<10>(blob, 0)?, [_, 1 | 2, 0, 10, ..]).then_some(blob)
}
