//! Tags and notes. They are stored with the hardware, but no guest sees them.

use super::{Hardware, HardwareError};

/// Tags of a VM.
pub const TAGS_MAX: usize = 16;
/// Length of a tag in bytes.
pub const TAG_LEN_MAX: usize = 40;
/// Length of the notes of a VM in bytes.
pub const NOTES_LEN_MAX: usize = 4096;

/// Checks a tag. The characters are those of Proxmox, in lower case.
pub fn parse_tag(text: &str) -> Result<String, HardwareError> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-+.".contains(c);
    let is_valid = (1..=TAG_LEN_MAX).contains(&text.len())
        && text.chars().all(is_plain)
        && !text.starts_with(['-', '+', '.']);
    is_valid.then(|| text.to_owned()).ok_or(HardwareError::Tag)
}

impl Hardware {
    pub(super) fn check_labels(&self) -> Result<(), HardwareError> {
        if self.tags.len() > TAGS_MAX {
            return Err(HardwareError::Full { what: "tags", max: TAGS_MAX });
        }
        if self.notes.len() > NOTES_LEN_MAX
            || self.notes.contains(|c: char| c.is_control() && !"\n\t".contains(c))
        {
            return Err(HardwareError::Notes);
        }
        if !self.is_probe_possible() {
            return Err(HardwareError::Mismatch(
                "a probe needs a card on a bridge, or http and a forward to its port; --probe none removes it",
            ));
        }
        self.tags.iter().try_for_each(|tag| parse_tag(tag).map(drop))
    }

    /// A copy with those settings of `newer` that no guest sees, and that are therefore never pending.
    pub fn with_labels_of(&self, newer: &Hardware) -> Hardware {
        Hardware {
            tags: newer.tags.clone(),
            notes: newer.notes.clone(),
            startup: newer.startup,
            firewall: newer.firewall.clone(),
            probe: newer.probe.clone(),
            ..self.clone()
        }
    }
}
