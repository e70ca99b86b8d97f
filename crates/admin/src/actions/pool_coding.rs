//! `pool set POOL coding`: chooses an erasure code, and says what follows from it.

use super::crush::refused;
use super::prelude::*;
use cairn_balance::shards::{FOLD_FROM, REPLICATED_SHARE, Sites};
use cairn_crush::layout::Layout;
use cairn_mon::service::Refusal;
use cairn_mon::service::osd::{rules, shards};
use cairn_mon_api::{PoolCommand, PoolSetting};
use cairn_types::{Code, Digest, OsdId, OsdMap, PoolId, ShellWord};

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

/// Returns the text for the operator, and the code that was chosen.
pub(super) async fn set(
    admin: &Admin,
    name: &str,
    choice: Choice,
    is_dry_run: bool,
) -> anyhow::Result<(String, String)> {
    let (map, tree) = (admin.mon().osd_map().await?, admin.mon().osd_tree().await?);
    let (id, pool) =
        map.pool_by_name(name).ok_or_else(|| refused(Refusal::NoPool { pool: name.to_owned() }))?;
    let disk = |osd: OsdId| {
        tree.iter()
            .filter(|node| node.id == osd.0)
            .flat_map(|node| &node.same_disk)
            .fold(osd, |first, other| first.min(*other))
    };
    let (layout, word) = (Layout::of(&map)?, ShellWord(name));
    let sites = Sites::of(&map, &layout, id, disk);
    let code = match choice {
        Choice::Shards(data, parity) => Some(shards::fit(&sites, name, (data, parity)).map_err(refused)?),
        Choice::Auto => Some(sites.automatic().ok_or_else(|| {
            invalid(format!(
                "no code for pool '{name}' survives a machine and a disk: that takes four machines, or three with two disks \
                 each. On three machines, `cairn pool set {word} coding 2+1` survives one failure"
            ))
        })?),
        Choice::Off => None,
    };
    let factor = code.map_or(pool.size.into(), overhead);
    check_room(&map, admin.mon().digest().await?.as_ref(), (id, &sites), factor)?;

    let mut text = code.map_or("Data returns to replicas in the background.".to_owned(), |code| {
        let rule = rules::describe(layout.crush(), pool.crush_rule);
        describe(code, pool.size, rule.as_ref().map_or("failure domain", |rule| &rule.failure_domain))
    });
    if code.is_some() && !pool.coding.is_eager {
        let percent = FOLD_FROM.as_f64() * 100.0;
        text += &format!(
            "\nFolding begins when an OSD is at least {percent:.0} % full, or with `cairn pool set {word} coding_eager on`."
        );
    }
    let value = code.map_or("off".to_owned(), |code| code.to_string());
    if is_dry_run {
        return Ok((format!("{text}\nNothing was changed."), value));
    }
    let setting = PoolSetting::Coding(code.map(|code| (code.data, code.parity)));
    admin.change(Request::Pool(PoolCommand::Set { name: name.to_owned(), setting })).await?;
    Ok((format!("{text}\nSet pool '{name}': coding = {value}. `cairn df` shows the progress."), value))
}

fn overhead(code: Code) -> f64 {
    code.width() as f64 / f64::from(code.data)
}

fn describe(code: Code, size: u8, domain: &str) -> String {
    let gain = 100.0 * (f64::from(size) / (overhead(code) + REPLICATED_SHARE * f64::from(size)) - 1.0);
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
        "Code {code} stores a byte in {:.2} instead of {size}: about {:.0} % {} space than with replicas.\nData survives the loss of {survived}.",
        overhead(code),
        gain.abs(),
        if gain < 0.0 { "less" } else { "more" }
    )
}

/// Refuses to store the coded bytes `factor` times if the pool's OSDs would then be nearly full.
fn check_room(
    map: &OsdMap,
    digest: Option<&Digest>,
    (id, sites): (PoolId, &Sites),
    factor: f64,
) -> anyhow::Result<()> {
    let pool = &map.pools[&id];
    let Some(growth) = pool.coding.code.map(|code| factor - overhead(code)).filter(|growth| *growth > 0.0)
    else {
        return Ok(());
    };
    let digest = digest.context(crate::document::osds::NO_STATISTICS)?;
    let needed = (digest.coding.get(&id).map_or(0, |stat| stat.coded_bytes) as f64 * growth) as u64;
    let stats = sites.osds().filter_map(|osd| digest.osds.get(&osd));
    let free = stats
        .map(|stat| stat.total_bytes as f64 * map.ratios.nearfull.as_f64() - stat.used_bytes as f64)
        .sum::<f64>() as u64;
    if needed > free {
        let (name, [needed, free]) = (&pool.name, [needed, free].map(text::bytes));
        return Err(invalid(format!(
            "pool '{name}' would take {needed} more, and its OSDs have {free} until they are nearly full: add disks or delete data first"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_described_by_its_gain_and_the_losses_that_it_survives() {
        for ((data, parity, per_domain), gain, survived) in [
            ((4, 2, 1), "82 % more", "2 hosts."),
            ((4, 2, 2), "82 % more", "1 host or 2 disks, but not both."),
            ((3, 3, 2), "40 % more", "1 host and 1 disk elsewhere."),
            ((2, 1, 1), "82 % more", "1 host."),
            ((2, 4, 1), "5 % less", "2 hosts."),
        ] {
            let text = describe(Code::new(1, data, parity, per_domain), 3, "host");
            assert!(text.contains(gain) && text.ends_with(survived), "{text}");
        }
    }
}
