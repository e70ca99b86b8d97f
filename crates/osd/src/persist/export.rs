//! The maps of an OSD that cannot run, as a file from which monitors are rebuilt (`docs/internals/format/osd.md#exported-maps`).

use super::{Host, form};
use cairn_types::{OsdId, OsdMap, OsdMapIncremental, OsdUuid};

const MAGIC: &[u8] = b"cairnmap";

/// What a rebuild needs of one OSD.
#[derive(Clone, PartialEq, Debug)]
pub struct ExportedMaps {
    pub osd: OsdId,
    /// Its store.
    pub uuid: OsdUuid,
    /// Its last runs.
    pub incarnations: Vec<u64>,
    /// Its oldest map.
    pub first: OsdMap,
    /// All later changes.
    pub increments: Vec<OsdMapIncremental>,
}

impl ExportedMaps {
    /// `None` for an OSD that has never run.
    pub fn of(host: Host) -> Option<Self> {
        let ((first, increments), own) = (host.maps?, host.superblock);
        let incarnations = own.incarnations.iter().collect();
        Some(ExportedMaps { osd: own.whoami, uuid: own.uuid, incarnations, first, increments })
    }

    /// The content of the file.
    pub fn encode(&self) -> Vec<u8> {
        let head = [form::encode(&(self.osd, self.uuid, &self.incarnations)), form::encode(&self.first)];
        let mut out = MAGIC.to_vec();
        for value in head.into_iter().chain(self.increments.iter().map(form::encode)) {
            out.extend((value.len() as u32).to_le_bytes());
            out.extend(value);
        }
        out.extend(crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// Decodes a file.
    ///
    /// # Errors
    /// With the reason, if it is another kind of file, damaged, or of a later release.
    pub fn decode(file: &[u8]) -> Result<Self, String> {
        let (body, crc) =
            file.split_last_chunk().filter(|_| file.starts_with(MAGIC)).ok_or("it has no exported maps")?;
        let damaged = || "it is cut off or damaged".to_owned();
        let body = Some(body).filter(|body| crc32fast::hash(body).to_le_bytes() == *crc);
        let (mut rest, mut values) =
            (body.and_then(|body| body.strip_prefix(MAGIC)).ok_or_else(damaged)?, Vec::new());
        while !rest.is_empty() {
            let (len, after) = rest.split_first_chunk().ok_or_else(damaged)?;
            let (value, after) =
                after.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(damaged)?;
            values.push(value);
            rest = after;
        }
        let [own, first, increments @ ..] = &values[..] else { return Err(damaged()) };
        let decoded = || {
            let (osd, uuid, incarnations) = form::decode(own)?;
            let increments = increments.iter().map(|value| form::decode(value)).collect::<Result<_, _>>()?;
            Ok(ExportedMaps { osd, uuid, incarnations, first: form::decode(first)?, increments })
        };
        decoded().map_err(|error: form::FormError| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{CrushBlob, Epoch, Fsid, Timestamp};

    #[test]
    fn a_file_decodes_only_if_it_is_whole() {
        let first = OsdMap::new(Fsid([1; 16]), Timestamp(5), CrushBlob::new(1, Vec::new()));
        let increments = vec![OsdMapIncremental::empty(Epoch(2), first.fsid, Timestamp(6))];
        let maps =
            ExportedMaps { osd: OsdId(3), uuid: OsdUuid([2; 16]), incarnations: vec![7], first, increments };
        let file = maps.encode();
        assert_eq!(ExportedMaps::decode(&file), Ok(maps));
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 1;
            assert!(
                ExportedMaps::decode(&file[..at]).is_err() && ExportedMaps::decode(&flipped).is_err(),
                "{at}"
            );
        }
    }
}
