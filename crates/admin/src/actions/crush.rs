//! Edits the live CRUSH map: classes, racks, weights, or all of it.

use super::osd::parse_osd;
use super::prelude::*;
use crate::call::Content;
use crate::document::crush::Crush;
use crate::forecast::Forecast;
use cairn_balance::space::machines;
use cairn_crush::text::compile;
use cairn_crush::{CrushMap, binary};
use cairn_mon::service::Refusal;
use cairn_mon::service::osd::edit::preview;
use cairn_mon_api::{CrushChange, CrushEdit, OsdCommand};
use cairn_mon_client::CallError;
use cairn_types::{OsdId, OsdMap, Weight};
use cairn_wire::ErrorCode;
use std::collections::BTreeSet;

/// Attempts of an edit while others change the map, for example by creating OSDs.
pub(super) const ATTEMPTS_MAX: usize = 8;
/// The word for a pool that uses all device classes.
pub(super) const ANY_CLASS: &str = "any";
/// The word for an OSD without a class.
pub(super) const NO_CLASS: &str = "none";

outputs! {
    /// An edit of the CRUSH map. `version` is that of the map afterwards.
    Edited { applied: bool, version: u32, #[schema(inline)] forecast: Forecast }
}

impl Edited {
    /// `change` says what is true once the edit is applied.
    pub(super) fn text(&self, change: &str) -> String {
        if self.applied {
            change.to_owned()
        } else {
            self.forecast.sentences().join("\n") + "\nThis was a dry run: nothing has changed."
        }
    }
}

// How an edit is made. A doc comment would replace the help of each command.
#[derive(clap::Args, Clone, Copy, Default)]
pub(super) struct EditOptions {
    /// Only show how much data would move, and how full the OSDs would be
    #[arg(long)]
    pub dry_run: bool,
    /// Let data follow CRUSH at once, instead of pinning it where it is until the balancer moves it
    #[arg(long)]
    pub no_pin: bool,
}

/// Parses the name of a device class.
pub(super) fn parse_class(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_plain
        && text.starts_with(char::is_alphabetic)
        && text.len() <= 32
        && ![ANY_CLASS, NO_CLASS].contains(&text)
    {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "use a letter and up to 31 letters, digits, '-' and '_', such as ssd, but not '{ANY_CLASS}' or '{NO_CLASS}'"
        ))
    }
}

fn parse_class_or_none(text: &str) -> Result<String, String> {
    if text == NO_CLASS { Ok(text.to_owned()) } else { parse_class(text) }
}

/// An error as if the monitors had sent it.
pub(super) fn refused(refusal: Refusal) -> CallError {
    CallError::Refused { code: refusal.code(), why: refusal.to_string() }
}

/// Shows and checks the forecast of changes, and then sends them for the map that it was made from.
pub(super) async fn edit(
    admin: &Admin,
    edit_options: EditOptions,
    changes: impl Fn(&OsdMap) -> anyhow::Result<Vec<CrushChange>>,
) -> anyhow::Result<Edited> {
    for _ in 0..ATTEMPTS_MAX {
        let before = admin.mon().osd_map().await?;
        let edit = CrushEdit {
            version: before.crush.version,
            changes: changes(&before)?,
            pin: !edit_options.no_pin,
        };
        let after = preview(&before, &edit).map_err(refused)?;
        let forecast = Forecast::checked(&before, &after, &admin.mon().digest().await?.unwrap_or_default())?;
        if edit_options.dry_run {
            return Ok(Edited { applied: false, version: before.crush.version, forecast });
        }
        if admin.is_local() {
            forecast.sentences().iter().for_each(|sentence| progress::note(sentence));
        }
        if send(admin, edit).await? {
            return Ok(Edited { applied: true, version: after.crush.version, forecast });
        }
    }
    Err(keeps_changing())
}

/// Makes a change that is part of creating something, and so has no forecast.
pub(super) async fn prepare(admin: &Admin, change: CrushChange) -> anyhow::Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        let version = admin.mon().osd_map().await?.crush.version;
        if send(admin, CrushEdit { version, changes: vec![change.clone()], pin: false }).await? {
            return Ok(());
        }
    }
    Err(keeps_changing())
}

/// Returns `false` if the map has another version by now.
async fn send(admin: &Admin, edit: CrushEdit) -> Result<bool, CallError> {
    match admin.change(Request::Osd(OsdCommand::CrushEdit(edit))).await {
        Err(CallError::Refused { code: ErrorCode::STALE, .. }) => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

pub(super) fn keeps_changing() -> anyhow::Error {
    crate::Refused::Later("the CRUSH map is being changed by other requests; retry".to_owned()).into()
}

/// Set the device class of OSDs
#[derive(clap::Args)]
pub struct Class {
    /// Name of the class, such as ssd, hdd or nvme; with `none`, a disk soon gets hdd or ssd again
    #[arg(value_parser = parse_class_or_none)]
    class: String,
    /// OSD ids, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd, required = true)]
    osds: Vec<OsdId>,
    #[command(flatten)]
    edit_options: EditOptions,
}

impl Action for Class {
    const COMMAND: &str = "osd crush class";
    const RIGHT: &str = OSDS;
    type Output = Edited;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let class = Some(&self.class).filter(|class| *class != NO_CLASS);
        let change = |&osd| CrushChange::Class { osd, class: class.cloned() };
        let edited = edit(admin, self.edit_options, |_| Ok(self.osds.iter().map(change).collect())).await?;
        let osds = text::counted(self.osds.len() as u64, "OSD");
        done(edited.text(&format!("Set class {} on {osds}.", self.class)), edited)
    }
}

/// Put machines into a rack, or into a room of a stretched cluster
#[derive(clap::Args)]
pub struct Rack {
    /// Name of the rack, which is created if necessary; `none` takes them out of theirs
    rack: String,
    /// Names of machines; for a rack, they must have OSDs
    #[arg(value_name = "MACHINE", required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    edit_options: EditOptions,
}

impl Action for Rack {
    const COMMAND: &str = "osd crush rack";
    const RIGHT: &str = OSDS;
    type Output = Edited;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let rack = Some(&self.rack).filter(|rack| *rack != "none");
        let change = |host: &String| CrushChange::Rack { host: host.clone(), rack: rack.cloned() };
        let nodes = admin.mon().nodes().await?;
        let changes = |map: &OsdMap| match rack.filter(|_| map.stretch.is_some()) {
            Some(room) => super::stretch::moves_to(map, &nodes, room, &self.nodes),
            None => Ok(self.nodes.iter().map(change).collect()),
        };
        let edited = edit(admin, self.edit_options, changes).await?;
        done(edited.text(&format!("Set the rack of {} to {}.", self.nodes.join(", "), self.rack)), edited)
    }
}

/// Set the CRUSH weight of an OSD
#[derive(clap::Args)]
pub struct SetWeight {
    /// OSD id, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// Weight in TiB or with a unit, such as 3.5 or 500GiB; 0 drains the OSD
    #[arg(value_parser = parse_weight)]
    weight: Weight,
    /// Only show how much data would move, and how full the OSDs would be
    #[arg(long)]
    dry_run: bool,
}

fn parse_weight(text: &str) -> Result<Weight, String> {
    let tib = text.parse().ok().or_else(|| Some(text::parse_size(text).ok()? as f64 / (1_u64 << 40) as f64));
    let tib = tib
        .filter(|tib| (0.0..=10_000.0).contains(tib))
        .ok_or("must be 0 to 10000 TiB, such as 3.5 or 500GiB")?;
    // Only 0 may empty an OSD.
    Ok(Weight(((tib * f64::from(Weight::ONE.0)).round() as u32).max(u32::from(tib > 0.0))))
}

impl Action for SetWeight {
    const COMMAND: &str = "osd crush weight";
    const RIGHT: &str = OSDS;
    type Output = Edited;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let SetWeight { osd, weight, dry_run } = *self;
        // Moving data is the purpose of a weight.
        let edit_options = EditOptions { dry_run, no_pin: true };
        let edited = edit(admin, edit_options, |_| Ok(vec![CrushChange::Weight { osd, weight }])).await?;
        done(edited.text(&format!("{osd} has CRUSH weight {weight}.")), edited)
    }
}

/// Replace the CRUSH map with an edited one
#[derive(clap::Args)]
pub struct Set {
    /// The map as text, from `cairn osd crush get`
    #[arg(value_name = "FILE")]
    map: Content,
    /// Version that the cluster's map must still have [default: that in the first line of the text]
    #[arg(long, value_name = "N")]
    if_version: Option<u32>,
    /// Allow the map to change the host of an OSD
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    edit_options: EditOptions,
}

/// Each OSD, with the name of each host that it is below.
fn hosts_of_osds(crush: &CrushMap) -> BTreeSet<(OsdId, String)> {
    let hosts = machines(crush);
    hosts.iter().flat_map(|(host, osds)| osds.iter().map(|osd| (OsdId(*osd), host.clone()))).collect()
}

impl Action for Set {
    const COMMAND: &str = "osd crush set";
    const RIGHT: &str = OSDS;
    type Output = Edited;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        // The map has the rules of all pools.
        admin.require(POOLS, None)?;
        let text =
            admin.read(Some(&self.map), cairn_files::text::read)?.map(|text| text.0).unwrap_or_default();
        let crush = compile(&text).map_err(|error| invalid(format!("invalid CRUSH map: {error}")))?;
        let expected = self.if_version.or(Crush::version_in(&text)).ok_or_else(|| {
            invalid(
                "the map has no version: keep the first line of `cairn osd crush get`, or give --if-version",
            )
        })?;
        let changes = |map: &OsdMap| {
            let version = map.crush.version;
            if version != expected {
                bail!(
                    "the CRUSH map has version {version} now, not {expected}; run `cairn osd crush get` and edit it again"
                );
            }
            // The cluster finds the machine of an OSD by its bucket.
            if let Some(osd) = map.osds.keys().find(|osd| crush.parents_of(osd.0).next().is_none()) {
                return Err(invalid(format!(
                    "{osd} is in no bucket of the map; to empty it, give it weight 0"
                )));
            }
            let (before, after) = (hosts_of_osds(&binary::decode(map.crush.bytes())?), hosts_of_osds(&crush));
            if !self.force
                && let Some((osd, _)) = before.symmetric_difference(&after).next()
            {
                return Err(invalid(format!(
                    "the map changes the host of {osd}, so one machine could get several copies of the same data; give --force if the new host is right"
                )));
            }
            Ok(vec![CrushChange::Replace { bytes: binary::encode(&crush).map_err(invalid)?.into() }])
        };
        let edited = edit(admin, self.edit_options, changes).await?;
        done(edited.text(&format!("The CRUSH map has version {}.", edited.version)), edited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_tebibytes() {
        for (text, weight) in [("3.5", 0x3_8000), ("512GiB", 0x8000), ("0", 0), ("0.000001", 1)] {
            assert_eq!(parse_weight(text), Ok(Weight(weight)));
        }
        for text in ["-1", "NaN", "inf", "65536", "heavy"] {
            assert!(parse_weight(text).is_err(), "{text}");
        }
    }
}
