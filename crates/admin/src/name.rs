//! Names of images and snapshots on the command line.

use cairn_client::Pool;
use cairn_client::image::{Image, ImageError, OpenMode};
use cairn_mon_api::hardware::ImageId;
use cairn_types::OsdMap;
use std::fmt;
use std::str::FromStr;

/// Pool and name of an image, such as `vms/disk1`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageName {
    /// Name of the pool, or `POOL/NAMESPACE`.
    pub pool: String,
    pub image: String,
}

impl ImageName {
    /// The name in a VM's reference. A pool that was removed has its number.
    pub fn of(image: &ImageId, map: &OsdMap) -> ImageName {
        let pool =
            map.pools.get(&image.pool).map_or_else(|| image.pool.to_string(), |pool| pool.name.clone());
        ImageName { pool, image: image.name.clone() }
    }
}

impl FromStr for ImageName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.rsplit_once('/') {
            Some((pool, image)) if text.split('/').count() <= 3 && !text.split('/').any(str::is_empty) => {
                Ok(ImageName { pool: pool.to_owned(), image: image.to_owned() })
            }
            _ => Err("must be POOL/NAME, such as vms/disk1, or POOL/NAMESPACE/NAME".to_owned()),
        }
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool, self.image)
    }
}

/// A snapshot of an image, such as `vms/disk1@monday`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapName {
    pub image: ImageName,
    /// Name of the snapshot.
    pub snap: String,
}

impl FromStr for SnapName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "must be POOL/NAME@SNAPSHOT, such as vms/disk1@monday".to_owned();
        let (image, snap) = text.split_once('@').ok_or_else(wrong)?;
        let image = image.parse().map_err(|_| wrong())?;
        if snap.is_empty() { Err(wrong()) } else { Ok(SnapName { image, snap: snap.to_owned() }) }
    }
}

impl fmt::Display for SnapName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.image, self.snap)
    }
}

/// An image, now or at a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageAt {
    pub image: ImageName,
    /// Name of the snapshot; `None` for the current content.
    pub snap: Option<String>,
}

impl ImageAt {
    /// Opens it in its pool, for reading. The reader of the current content is a dependant until it closes the image.
    pub async fn open(&self, pool: &Pool) -> Result<Image<Pool>, ImageError> {
        match &self.snap {
            Some(snap) => Image::open_snapshot(pool, &self.image.image, snap).await,
            None => {
                let image = Image::open(pool, &self.image.image, OpenMode::ReadOnly).await?;
                image.announce().await;
                Ok(image)
            }
        }
    }
}

impl FromStr for ImageAt {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('@') {
            text.parse().map(|SnapName { image, snap }| ImageAt { image, snap: Some(snap) })
        } else {
            text.parse().map(|image| ImageAt { image, snap: None })
        }
    }
}

impl fmt::Display for ImageAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.snap {
            Some(snap) => write!(f, "{}@{snap}", self.image),
            None => self.image.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_named_with_its_pool() {
        let name: ImageName = "vms/disk1".parse().unwrap();
        assert_eq!((name.pool.as_str(), name.image.as_str()), ("vms", "disk1"));
        assert_eq!(name.to_string(), "vms/disk1");
        assert_eq!("vms/a/b".parse(), Ok(ImageName { pool: "vms/a".into(), image: "b".into() }));
        for bad in ["", "disk1", "/disk1", "vms/", "vms//b", "vms/a/b/c"] {
            assert!(bad.parse::<ImageName>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_snapshot_is_named_with_its_image() {
        let snap: SnapName = "vms/disk1@monday".parse().unwrap();
        assert_eq!((snap.image.to_string().as_str(), snap.snap.as_str()), ("vms/disk1", "monday"));
        for bad in ["vms/disk1", "vms/disk1@", "disk1@monday", "@monday", "vms/a/b/c@d"] {
            assert!(bad.parse::<SnapName>().is_err(), "{bad:?}");
        }
        for at in ["vms/disk1", "vms/disk1@monday"] {
            assert_eq!(at.parse::<ImageAt>().unwrap().to_string(), at);
        }
    }
}
