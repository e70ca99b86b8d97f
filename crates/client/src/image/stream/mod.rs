//! Streams in the formats of RBD: differences between two versions of an image (`export-diff`), and images with
//! their snapshots (`export --export-format 2`). `docs/internals/format/rbd-streams.md` describes the bytes.
//!
//! | what | where |
//! |---|---|
//! | reading of a stream, which anybody may have written | `read` |
//! | export | `export` |
//! | import | `import` |
//! | what the header says during an import | `note` |
//! | identity of snapshots | `origin` |
//! | one diff from two | `merge` |

mod export;
mod import;
mod merge;
mod note;
pub(super) mod origin;
mod read;
mod replay;

pub use export::{export_diff, export_diff_as, export_image, export_moment};
pub(super) use import::write;
pub use import::{ImageReader, fill_from_diff, force_diff, image_stream_len, import_diff};
pub use merge::merge_diffs;
pub(super) use note::ImportNote;
pub use read::{DiffPart, check_diff, read_diff};
pub use replay::{first_difference, replay_diff};

use super::ImageError;
use cairn_types::ShellWord;
use cairn_wire::ceph::Writer;
use std::io;

/// First bytes of an image with its snapshots.
pub const IMAGE_BANNER: &[u8] = b"rbd image v2\n";
/// First bytes of the diffs of such an image. Their number follows (`u64`).
const DIFFS_BANNER: &[u8] = b"rbd image diffs v2\n";

/// Version of a diff.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Version {
    /// A diff of its own.
    One,
    /// Part of an image with its snapshots. Each record has its length.
    Two,
}

impl Version {
    fn banner(self) -> &'static [u8] {
        match self {
            Version::One => b"rbd diff v1\n",
            Version::Two => b"rbd diff v2\n",
        }
    }
}

/// The kinds of records.
mod tag {
    pub const FROM: u8 = b'f';
    pub const TO: u8 = b't';
    pub const PROTECTION: u8 = b'p';
    pub const SIZE: u8 = b's';
    pub const DATA: u8 = b'w';
    pub const ZEROS: u8 = b'z';
    pub const END: u8 = b'e';
    pub const IMAGE_ORDER: u8 = b'O';
    pub const IMAGE_FEATURES: u8 = b'T';
    pub const IMAGE_STRIPE_UNIT: u8 = b'U';
    pub const IMAGE_STRIPE_COUNT: u8 = b'C';
    pub const IMAGE_METADATA: u8 = b'M';
    pub const IMAGE_END: u8 = b'E';
}

/// What a diff says before its data.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiffHeader {
    /// Snapshot from which it starts. Without it, it starts from an empty image.
    pub from: Option<String>,
    /// Snapshot with which it ends.
    pub to: Option<String>,
    /// Whether that snapshot is protected. Only images with snapshots say this.
    pub is_protected: bool,
    /// Size of the image at its end, bytes.
    pub size: u64,
}

impl DiffHeader {
    fn encode(&self, origins: &origin::Origins, version: Version, out: &mut Writer) {
        out.put(version.banner());
        let mut put = |tag, fill: &dyn Fn(&mut Writer)| {
            let mut content = Writer::default();
            fill(&mut content);
            out.u8(tag);
            if version == Version::Two {
                out.u64(content.len() as u64);
            }
            out.put(&content.finish());
        };
        if let Some(from) = &self.from {
            put(tag::FROM, &|out| _ = out.string(from));
        }
        if let Some(name) = origins.to_name() {
            put(tag::TO, &|out| _ = out.string(&name));
            if self.to.is_none() {
                put(tag::TO, &|out| _ = out.string(""));
            }
        }
        if let Some(to) = &self.to {
            put(tag::TO, &|out| _ = out.string(to));
            if version == Version::Two {
                put(tag::PROTECTION, &|out| _ = out.u8(self.is_protected.into()));
            }
        }
        put(tag::SIZE, &|out| _ = out.u64(self.size));
    }
}

/// Error of an import or export of a stream.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("cannot read the stream: {0}")]
    Read(io::Error),
    #[error("cannot write the stream: {0}")]
    Write(io::Error),
    #[error("the stream is not {wanted}")]
    Kind { wanted: &'static str },
    #[error("the stream is incomplete: it ends before byte {at}")]
    Cut { at: u64 },
    #[error(
        "the image ends at byte {at}, and more follows; if all of it is a raw disk, import it with --raw"
    )]
    Trailing { at: u64 },
    #[error("the diff ends at byte {at}, and what follows was not read: give one diff at a time")]
    AfterDiff { at: u64 },
    #[error("the stream is damaged at byte {at}: {why}")]
    Malformed { at: u64, why: String },
    #[error("image '{image}' has no snapshot '{snap}', from which the diff starts")]
    NoStart { image: String, snap: String },
    #[error(
        "image '{image}' has changed since snapshot '{snap}', from which the diff starts; \
         `cairn image snap rollback {}` undoes that", ShellWord(&format!("{image}@{snap}"))
    )]
    ChangedSinceStart { image: String, snap: String },
    #[error("image '{image}' already has snapshot '{snap}', with which the diff ends")]
    EndExists { image: String, snap: String },
    #[error("the second diff starts from {second}, but the first one ends with {first}")]
    NotInSequence { first: String, second: String },
    #[error("{why}; image '{image}' has a part of the changes: repeat the import with a complete diff")]
    InPart { image: String, why: Box<StreamError> },
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(
        "the diff starts from another snapshot named '{snap}' than the one that image '{image}' has imported; \
         import a diff with all data, or one from a snapshot that both images have"
    )]
    OtherStart { image: String, snap: String },
    #[error(
        "nothing but its name shows that '{image}@{snap}' is the snapshot from which the diff starts; if both have the \
         same data, add --force"
    )]
    UnknownStart { image: String, snap: String },
    #[error(
        "the diff starts from an empty image, and would replace the data of image '{image}'; import it into a new \
         image, or add --force"
    )]
    WouldReplace { image: String },
}
