//! The image of a LUN.

use crate::{BlockDevice, ImageDevice, IoError, Segment};
use bytes::Bytes;
use cairn_client::image::{Image, ImageError, LockPolicy, OpenMode};
use cairn_client::{Client, Pool};
use cairn_iscsi::scsi::Reservations;
use cairn_iscsi::target::{Io, Outcome};
use cairn_mon_api::iscsi::Lun;
use std::error::Error;
use std::sync::LazyLock;

static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; 256 << 10].into());

pub struct Disk {
    pub image: Image<Pool>,
    device: ImageDevice<Pool>,
    binding: [u8; 16],
}

pub type Opened = Result<(Disk, Reservations), Box<dyn Error + Send + Sync>>;

impl Disk {
    /// Opens the image, acquires its lock, and only then reads the reservations.
    pub async fn open(client: &Client, lun: &Lun) -> Opened {
        let pool = client.pool_with_id(lun.image.pool).await?;
        let (id, mode) = (lun.image.id.as_deref().unwrap_or_default(), OpenMode::ReadWrite(LockPolicy::Keep));
        let image = Image::open_by_id(&pool, id, &lun.image.name, mode).await?;
        let locked = async {
            image.acquire_lock().await?;
            Ok::<_, Box<dyn Error + Send + Sync>>(Reservations::decode(
                &image.reservations().await?,
                &lun.binding,
            )?)
        };
        match locked.await {
            Ok(reservations) => Ok((
                Disk { device: ImageDevice::new(image.clone()), image, binding: lun.binding },
                reservations,
            )),
            Err(error) => {
                _ = image.close().await;
                Err(error)
            }
        }
    }

    /// Fails if this owner has lost the image. The initiator must then retry elsewhere, and see no error.
    pub async fn execute(&self, io: Io) -> Result<Outcome, ImageError> {
        let done = |()| Outcome::Done;
        let result = match io {
            Io::Read { offset, len } => self.device.read(offset, len).await.map(data_of),
            Io::Write { offset, data } => self.device.write(offset, data, true).await.map(done),
            Io::Discard { offset, len } => Box::pin(self.device.discard(offset, len, true)).await.map(done),
            Io::Status { offset, len, extents_max } => Box::pin(self.device.status(offset, len, extents_max))
                .await
                .map(|extents| Outcome::Extents(extents.iter().map(|it| (it.len_bytes, it.hole)).collect())),
            Io::Save(reservations) => {
                let saved = Box::pin(self.image.set_reservations(reservations.encode(&self.binding).into()));
                saved.await.map(done).map_err(|error| IoError::Failed(error.into()))
            }
        };
        match result {
            Ok(outcome) => Ok(outcome),
            Err(IoError::NoSpace) => Ok(Outcome::NoSpace),
            Err(error) => {
                Box::pin(self.image.confirm_lock()).await?;
                tracing::warn!(image = self.image.info().name, %error, "an iSCSI command fails");
                Ok(Outcome::Failed)
            }
        }
    }
}

fn data_of(segments: Vec<Segment>) -> Outcome {
    let mut parts = Vec::with_capacity(segments.len());
    for segment in segments {
        match segment {
            Segment::Data(data) => parts.push(data),
            Segment::Zero(len) => {
                let (len, starts) = (len as usize, (0..len as usize).step_by(ZEROS.len()));
                parts.extend(starts.map(|start| ZEROS.slice(..ZEROS.len().min(len - start))));
            }
        }
    }
    Outcome::Data(parts)
}
