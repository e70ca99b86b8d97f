//! The file that keeps figures while the mgr is restarted (`docs/internals/format/figures.md`).

use super::{Figures, Point, Ring};

/// How the file begins. The last byte is the version.
const MAGIC: [u8; 8] = *b"cairnfg\x01";

/// The reason why a file is not used.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum FileError {
    /// It is another file, or of another version.
    #[error("it is not a file of figures of this version")]
    Unknown,
    #[error("it is damaged")]
    Damaged,
}

impl Figures {
    /// The content of the file.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.extend((self.series.len() as u32).to_le_bytes());
        for ((of, what), rings) in &self.series {
            for text in [of, what] {
                out.extend((text.len() as u32).to_le_bytes());
                out.extend(text.as_bytes());
            }
            for ring in rings {
                out.extend(ring.last.to_le_bytes());
                out.extend(ring.samples.to_le_bytes());
                out.extend((ring.points.len() as u32).to_le_bytes());
                for Point { mean, max } in &ring.points {
                    out.extend(mean.to_le_bytes());
                    out.extend(max.to_le_bytes());
                }
            }
        }
        out.extend(crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// Reads the content of a file.
    ///
    /// # Errors
    /// If [`Figures::to_bytes`] of this version has not written it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Figures, FileError> {
        Figures::default().with_bytes(bytes)
    }

    /// Like [`Figures::from_bytes`], with the limits of these figures.
    pub fn with_bytes(self, bytes: &[u8]) -> Result<Figures, FileError> {
        let rest = bytes.strip_prefix(&MAGIC).ok_or(FileError::Unknown)?;
        let (content, sum) = bytes.split_last_chunk::<4>().ok_or(FileError::Damaged)?;
        if rest.len() < 4 || crc32fast::hash(content) != u32::from_le_bytes(*sum) {
            return Err(FileError::Damaged);
        }
        read(self, &mut &rest[..rest.len() - 4]).ok_or(FileError::Damaged)
    }
}

/// Reads all series. `None` if a length does not fit.
fn read(mut figures: Figures, input: &mut &[u8]) -> Option<Figures> {
    let count = number(input)?;
    for _ in 0..(count <= figures.series_max).then_some(count)? {
        let name = (text(input)?, text(input)?);
        let mut rings = figures.resolutions.map(Ring::new);
        for ring in &mut rings {
            ring.last = u64::from_le_bytes(take(input)?);
            ring.samples = u32::from_le_bytes(take(input)?);
            let points = number(input)?;
            for _ in 0..(points <= ring.resolution.points).then_some(points)? {
                let mean = f32::from_le_bytes(take(input)?);
                ring.points.push_back(Point { mean, max: f32::from_le_bytes(take(input)?) });
            }
        }
        figures.series.insert(name, rings);
    }
    input.is_empty().then_some(figures)
}

fn take<const LEN: usize>(input: &mut &[u8]) -> Option<[u8; LEN]> {
    let (first, rest) = input.split_first_chunk::<LEN>()?;
    *input = rest;
    Some(*first)
}

fn number(input: &mut &[u8]) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(take(input)?)).ok()
}

fn text(input: &mut &[u8]) -> Option<String> {
    let len = number(input)?;
    let (text, rest) = input.split_at_checked(len)?;
    *input = rest;
    String::from_utf8(text.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::super::Sample;
    use super::*;
    use cairn_types::Timestamp;

    fn some() -> Figures {
        let mut figures = Figures::default();
        let sample = |value| vec![Sample { of: "n1".to_owned(), what: "load", value }];
        figures.record(Timestamp(1_800_000_000_000), sample(1.5));
        figures.record(Timestamp(1_800_000_002_000), sample(2.5));
        figures
    }

    #[test]
    fn a_file_has_the_documented_bytes() {
        let bytes = some().to_bytes();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, include_str!("golden.hex").trim());
        assert_eq!(Figures::from_bytes(&bytes).unwrap().to_bytes(), bytes);
    }

    #[test]
    fn a_damaged_file_is_recognized() {
        let bytes = some().to_bytes();
        for at in 0..bytes.len() {
            assert!(Figures::from_bytes(&bytes[..at]).is_err(), "the first {at} bytes");
            let mut other = bytes.clone();
            other[at] ^= 1;
            assert!(Figures::from_bytes(&other).is_err(), "byte {at}");
            // Also with a right checksum, nothing panics.
            let (content, sum) = other.split_last_chunk_mut::<4>().unwrap();
            *sum = crc32fast::hash(content).to_le_bytes();
            let _ = Figures::from_bytes(&other);
        }
    }
}
