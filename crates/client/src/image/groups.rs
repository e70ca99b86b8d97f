//! The groups that `rbd group` manages.

use super::ImageError;
use super::call::{entries, run};
use crate::io::{ObjectIo, OpError};
use bytes::Bytes;
use cairn_types::PoolId;
use cairn_wire::ceph::Reader;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpKind};

const DIRECTORY: &str = "rbd_group_directory";

/// A group of images.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// Its name in its pool and namespace.
    pub name: String,
    /// A rename keeps it.
    pub id: String,
    /// The pool and the id of each image. They are in the group's namespace.
    pub images: Vec<(PoolId, String)>,
}

/// The omap entries whose keys have a prefix, without it. A missing object has none.
pub(super) async fn entries_below(
    io: &impl ObjectIo,
    object: &str,
    prefix: &'static str,
) -> Result<Vec<(String, Bytes)>, OpError> {
    let (mut all, mut after) = (Vec::new(), Bytes::new());
    loop {
        let page = OpKind::OmapGetVals { after, prefix: prefix.into(), max: OMAP_ENTRIES_MAX };
        let answer = match run(io, object, vec![page.into()]).await {
            Err(error) if error.is_not_found() => return Ok(all),
            answer => answer?,
        };
        let page = entries(&answer, 0).map_err(|_| OpError::BadAnswer { object: object.into() })?;
        let Some((last, _)) = page.last() else { return Ok(all) };
        after = last.clone();
        for (key, value) in page {
            let name = key.strip_prefix(prefix.as_bytes()).map(String::from_utf8_lossy);
            all.extend(name.map(|name| (name.into_owned(), value.clone())));
        }
    }
}

/// Returns the groups of a pool or namespace.
///
/// # Errors
/// If they cannot be read.
pub async fn groups(io: &impl ObjectIo) -> Result<Vec<Group>, ImageError> {
    let (mut groups, bad) = (Vec::new(), || OpError::BadAnswer { object: DIRECTORY.into() });
    for (name, id) in entries_below(io, DIRECTORY, "name_").await? {
        let id = Reader::new(&id).string().map_err(|_| bad())?.to_owned();
        let member = |(key, _): (String, Bytes)| {
            let (pool, id) = key.split_once('_')?;
            Some((PoolId(i64::from_str_radix(pool, 16).ok()?), id.to_owned()))
        };
        let members = entries_below(io, &format!("rbd_group_header.{id}"), "image_").await?;
        groups.push(Group {
            name,
            id,
            images: members.into_iter().map(member).collect::<Option<_>>().ok_or_else(bad)?,
        });
    }
    Ok(groups)
}
