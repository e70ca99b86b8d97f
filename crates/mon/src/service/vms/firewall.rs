//! The firewall rules of tags.

use super::misfit;
use crate::service::Refusal;
use cairn_mon_api::firewall::{RULED_TAGS_MAX, TagPatch, TagRules};
use cairn_mon_api::{Hardware, VmMap};
use cairn_wire::ErrorCode;

pub(super) fn set_rules(map: &mut VmMap, patch: &TagPatch) -> Result<(), Refusal> {
    patch.check().map_err(misfit)?;
    let TagPatch { tag, before, after } = patch;
    let known = map.tag_rules.get(tag);
    if known.map_or(&[][..], Vec::as_slice) != before {
        let why = format!("another request has changed the rules of tag {tag}; retry");
        return Err(Refusal::OfService { code: ErrorCode::AGAIN, why });
    }
    if after.is_empty() {
        map.tag_rules.remove(tag);
    } else if known.is_none() && map.tag_rules.len() >= RULED_TAGS_MAX {
        let why =
            format!("at most {RULED_TAGS_MAX} tags can have firewall rules; remove those of another one");
        return Err(Refusal::OfService { code: ErrorCode::INVAL, why });
    } else {
        map.tag_rules.insert(tag.clone(), after.clone());
    }
    Ok(())
}

/// The rules of a VM's tags.
pub(super) fn rules_of(map: &VmMap, hardware: &Hardware) -> TagRules {
    hardware.tags.iter().filter_map(|tag| Some((tag.clone(), map.tag_rules.get(tag)?.clone()))).collect()
}
