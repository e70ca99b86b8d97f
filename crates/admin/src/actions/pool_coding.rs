//! `pool set POOL coding`: chooses an erasure code, and says what follows from it.

use super::crush::refused;
use super::prelude::*;
use crate::forecast::Forecast;
use cairn_balance::shards::{FOLD_FROM, Sites};
use cairn_crush::layout::Layout;
use cairn_mon::service::Refusal;
use cairn_mon::service::osd::shards;
use cairn_mon_api::{PoolCommand, PoolSetting};
use cairn_types::{Code, OsdId, PoolId, ShellWord};

/// The value of the setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Choice {
    Auto,
    Shards(u8, u8),
    Off,
}

impl Choice {
    pub fn parse(value: &str) -> anyhow::Result<Choice> {
        let shards = |(data, parity): (&str, &str)| {
            Some(Choice::Shards(data.trim().parse().ok()?, parity.trim().parse().ok()?))
        };
        match value {
            "auto" | "on" => Ok(Choice::Auto),
            "off" | "none" => Ok(Choice::Off),
            _ => value.split_once('+').and_then(shards).ok_or_else(|| {
                invalid(format!(
                    "invalid coding '{value}': must be auto, off, or data and parity shards such as 4+2"
                ))
            }),
        }
    }
}

/// Returns the text for the operator, the code that was chosen, and the forecast.
pub(super) async fn set(
    admin: &Admin,
    name: &str,
    choice: Choice,
    is_dry_run: bool,
) -> anyhow::Result<(String, String, Forecast)> {
    let (map, tree) = (admin.mon().osd_map().await?, admin.mon().osd_tree().await?);
    let (id, pool) =
        map.pool_by_name(name).ok_or_else(|| refused(Refusal::NoPool { pool: name.to_owned() }))?;
    let disk = |osd: OsdId| {
        tree.iter()
            .filter(|node| node.id == osd.0)
            .flat_map(|node| node.same_disk.iter().chain(node.log_disk.iter().flat_map(|(_, others)| others)))
            .fold(osd, |first, other| first.min(*other))
    };
    let (layout, word) = (Layout::of(&map)?, ShellWord(name));
    let sites = Sites::of(&map, &layout, id, disk);
    let wanted = match choice {
        Choice::Shards(data, parity) => Some((data, parity)),
        Choice::Auto => Some(automatic(&sites, name).map(|code| (code.data, code.parity))?),
        Choice::Off => None,
    };
    let code = wanted.map(|wanted| shards::choose(&map, id, &sites, wanted)).transpose().map_err(refused)?;
    let digest = admin.mon().digest().await?.unwrap_or_default();
    let mut forecast = Forecast::of_coding(&map, &digest, id, code)?;

    let mut lines = vec![match code {
        Some(code) => describe(code, pool.size, sites.gain(code), levels(&layout, id, &sites)),
        None => "Data returns to replicas in the background.".to_owned(),
    }];
    if let Some((osd, fill)) = forecast.fullest_osd.zip(forecast.fullest_ratio) {
        lines.push(format!(
            "With today's data, the fullest OSD is then osd.{osd}, with {:.0} %.",
            100.0 * fill
        ));
    }
    if code.is_some() && !pool.coding.is_eager {
        let percent = FOLD_FROM.as_f64() * 100.0;
        lines.push(format!(
            "Folding begins when an OSD is at least {percent:.0} % full, or with `cairn pool set {word} coding_eager on`."
        ));
    }
    if code.is_some_and(|code| code.per_domain == code.parity) && forecast.warnings.is_empty() {
        lines.push("While a machine is off, overwritten data takes new space. `cairn df` warns when that gets short.".to_owned());
    }
    let down = sites.osds().find(|osd| !map.is_up(*osd)).filter(|_| code != pool.coding.code);
    forecast.warnings.extend(
        down.map(|osd| {
            format!("{osd} is down, and its placement groups change only when it is back, or out")
        }),
    );
    forecast.notes = lines.iter().flat_map(|line| line.lines()).map(str::to_owned).collect();
    lines.extend(forecast.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    let value = code.map_or("off".to_owned(), |code| code.to_string());
    if is_dry_run {
        lines.push("Nothing was changed.".to_owned());
    } else {
        let setting = PoolSetting::Coding(wanted);
        admin.change(Request::Pool(PoolCommand::Set { name: name.to_owned(), setting })).await?;
        lines.push(format!("Set pool '{name}': coding = {value}. `cairn df` shows the progress."));
    }
    Ok((lines.join("\n"), value, forecast))
}

fn automatic(sites: &Sites, pool: &str) -> anyhow::Result<Code> {
    if let Some(code) = sites.automatic() {
        return Ok(code);
    }
    let why = match sites.safest() {
        Some(code) => format!(
            "no code for pool '{pool}' that survives a machine and a disk gains space: {code} would give {}. Each disk of a \
             placement group gets the same bytes, so the small ones fill first",
            gain_in_words(sites.gain(code))
        ),
        None => format!(
            "no code for pool '{pool}' survives a machine and a disk, and all that its rule does: that takes four machines, \
             or three with two disks each"
        ),
    };
    let narrow = sites.fit(2, 1).filter(|code| sites.gain(*code) > 0.0);
    let hint =
        narrow.map(|_| format!(". `cairn pool set {} coding 2+1` survives one failure", ShellWord(pool)));
    Err(invalid(why + &hint.unwrap_or_default()))
}

/// The names of a pool's failure domain, and of the largest bucket above it whose loss it survives.
fn levels<'a>(layout: &'a Layout, pool: PoolId, sites: &Sites) -> (&'a str, Option<&'a str>) {
    let crush = layout.crush();
    let kind = |item: i32| crush.bucket(item).map_or(0, |bucket| i32::from(bucket.kind));
    let name = |kind: i32| crush.type_names.get(&kind).map(String::as_str);
    let domain = sites.osds().filter_map(|osd| layout.rule(pool)?.domain(osd.0)).map(kind).min();
    (
        domain.and_then(name).unwrap_or("failure domain"),
        sites.enclosures().into_iter().map(kind).max().and_then(name),
    )
}

fn gain_in_words(gain: f64) -> String {
    format!(
        "about {:.0} % {} space than with replicas",
        100.0 * gain.abs(),
        if gain < 0.0 { "less" } else { "more" }
    )
}

fn describe(code: Code, size: u8, gain: f64, (domain, enclosure): (&str, Option<&str>)) -> String {
    // The replicas say which shards belong to an object.
    let disks = code.parity.min(size - 1);
    let domains = (code.parity / code.per_domain).min(disks);
    let [any_disks, any_domains] =
        [(disks, "disk"), (domains, domain)].map(|(count, what)| text::counted(count.into(), what));
    let survived = match (code.parity - domains * code.per_domain).min(disks - domains) {
        _ if domains == disks => any_domains,
        0 => format!("{any_domains} or {any_disks}, but not both"),
        more => format!("{any_domains} and {} elsewhere", text::counted(more.into(), "disk")),
    };
    format!(
        "Code {code} stores a byte in {:.2} instead of {size}: on these disks, {}.\nData survives the loss of {survived}{}.",
        code.width() as f64 / f64::from(code.data),
        gain_in_words(gain),
        enclosure.map_or(String::new(), |enclosure| format!(", or else of 1 {enclosure}"))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_described_by_its_gain_and_the_losses_that_it_survives() {
        for ((data, parity, per_domain), room, survived) in [
            ((4, 2, 1), None, "2 hosts."),
            ((4, 2, 2), None, "1 host or 2 disks, but not both."),
            ((3, 3, 2), None, "1 host and 1 disk elsewhere."),
            ((2, 1, 1), None, "1 host."),
            ((2, 4, 1), None, "2 hosts."),
            ((2, 2, 1), Some("room"), "2 hosts, or else of 1 room."),
        ] {
            let text = describe(Code::new(1, data, parity, per_domain), 3, -0.05, ("host", room));
            assert!(text.contains("5 % less") && text.ends_with(survived), "{text}");
        }
    }
}
