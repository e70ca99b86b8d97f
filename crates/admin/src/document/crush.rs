//! The live CRUSH map as text.

use cairn_crush::{binary, text};
use cairn_types::OsdMap;
use serde::Serialize;
use utoipa::ToSchema;

const VERSION_LINE: &str = "# version ";

/// The CRUSH map of a cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct Crush {
    /// Rises with each change.
    pub version: u32,
    /// The map in the language of `crushtool`. Its first line is a comment with the version.
    pub map: String,
}

impl Crush {
    /// Decompiles the CRUSH map inside an OSD map.
    pub fn of(map: &OsdMap) -> anyhow::Result<Crush> {
        let (version, text) =
            (map.crush.version, text::decompile_for_editing(&binary::decode(map.crush.bytes())?)?);
        Ok(Crush { version, map: format!("{VERSION_LINE}{version}\n{text}") })
    }

    /// The version in the first line of such a text.
    pub fn version_in(text: &str) -> Option<u32> {
        text.lines().next()?.strip_prefix(VERSION_LINE)?.trim().parse().ok()
    }
}
