//! Checks the files of an OVF package against their stated lengths and the manifest. All of this blocks.

use super::locate::plain_name;
use super::ovf;
use super::syntax::{TEXT_LEN_MAX, decode};
use crate::archive::FILES_MAX;
use crate::data::{Meter, part_of};
use crate::unpack::Place;
use anyhow::{Context, ensure};
use aws_lc_rs::digest::{self, Algorithm};
use cairn_client::image::CHUNK_LEN;
use std::fs::File;
use std::sync::Weak;

pub struct Checksum {
    name: String,
    algorithm: &'static Algorithm,
    digits: String,
}

impl Checksum {
    /// Parses a line such as `SHA256(disk.vmdk)= 12ab…`.
    fn parse(line: &str) -> Option<Checksum> {
        let (algorithm, rest) = line.split_once('(')?;
        let (name, digits) = rest.rsplit_once(')')?;
        // OpenSSL 3 prints the longer names.
        let algorithm = match algorithm.trim().to_ascii_uppercase().as_str() {
            "SHA1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            "SHA256" | "SHA2-256" => &digest::SHA256,
            "SHA512" | "SHA2-512" => &digest::SHA512,
            _ => return None,
        };
        let digits = digits.trim().strip_prefix('=')?.trim().to_ascii_lowercase();
        (digits.len() == 2 * algorithm.output_len()).then(|| Checksum {
            name: name.into(),
            algorithm,
            digits,
        })
    }

    fn matches(&self, file: &File, meter: &Meter, wanted: &Weak<()>) -> anyhow::Result<bool> {
        let (mut sum, len) = (digest::Context::new(self.algorithm), file.metadata()?.len());
        for offset in (0..len).step_by(CHUNK_LEN) {
            ensure!(wanted.strong_count() > 0, "the import was cancelled");
            meter.send_replace(("checking", offset, len));
            sum.update(&part_of(file, offset, CHUNK_LEN as u64)?);
        }
        Ok(digits(sum.finish()) == self.digits)
    }
}

pub fn digits(sum: digest::Digest) -> String {
    data_encoding::HEXLOWER.encode(sum.as_ref())
}

pub fn parse(bytes: &[u8]) -> anyhow::Result<Vec<Checksum>> {
    let text = decode(bytes)?;
    ensure!(text.lines().count() <= FILES_MAX, "it has more than {FILES_MAX} lines");
    let lines = text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    lines
        .map(|(line, at)| {
            Checksum::parse(line)
                .with_context(|| format!("line {at} is not a whole SHA1, SHA256 or SHA512 checksum"))
        })
        .collect()
}

/// `place` is that of the `description`. A manifest is optional, but must cover the `needed` files.
pub fn check(
    description: &[u8],
    place: &Place,
    needed: &[String],
    meter: &Meter,
    wanted: &Weak<()>,
) -> anyhow::Result<()> {
    // A missing file is reported when a disk needs it.
    let open = |name: &str| place.open_beside(plain_name(name)?).ok();
    for (name, stated) in ovf::file_lengths(&decode(description)?)? {
        let Some(file) = open(&name) else { continue };
        let len = file.metadata()?.len();
        ensure!(len >= stated, "{name:?} is truncated: it has {len} of {stated} bytes; copy it again");
    }
    let path = match place {
        Place::Alone(_) => None,
        Place::Directory(path) => {
            Some(path.with_extension("mf")).filter(|path| path.symlink_metadata().is_ok())
        }
        Place::Archive(members, _) => members.with_extension("mf").cloned(),
    };
    let Some(manifest) = path.as_ref().and_then(|path| path.file_name()) else { return Ok(()) };
    let sums = place
        .open_beside(&manifest.to_string_lossy())
        .and_then(|file| parse(&part_of(&file, 0, TEXT_LEN_MAX + 1)?))
        .with_context(|| format!("cannot read {manifest:?}"))?;
    let advice = "copy the files again, or remove the manifest if you changed them";
    for name in needed {
        ensure!(
            sums.iter().any(|sum| plain_name(&sum.name) == Some(name)),
            "{manifest:?} has no checksum for {name:?}; {advice}"
        );
    }
    for sum @ Checksum { name, .. } in &sums {
        let Some(file) = open(name) else { continue };
        let matches = sum.matches(&file, meter, wanted).with_context(|| format!("cannot read {name:?}"))?;
        ensure!(matches, "{name:?} does not match its checksum in {manifest:?}; {advice}");
    }
    Ok(())
}
