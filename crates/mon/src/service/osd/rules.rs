//! Rules that are given by a root, a device class and a failure domain.

use super::racks::RACK;
use super::{Refusal, crush, edit};
use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::{CrushMap, Step};
use cairn_mon_api::RuleSpec;
use cairn_types::Stretch;
use cairn_wire::ErrorCode;

/// With the usual 50 tries, three hosts weighted 1:4:4 leave one group in 400 without its third copy.
const TRIES: Step = Step::SetChooseTries(100);

/// The steps that choose two machines in each of two racks.
fn room_steps(map: &CrushMap) -> Option<[Step; 2]> {
    let (rack, host) = (map.type_by_name(RACK)?, map.type_by_name(crush::HOST)?);
    let num = Stretch::ROOM_SIZE.into();
    Some([Step::ChooseFirstn { num: 2, kind: rack }, Step::ChooseleafFirstn { num, kind: host }])
}

/// Describes a rule, or returns `None` if it has other steps than one that is made from a [`RuleSpec`].
pub fn describe(map: &CrushMap, rule: u32) -> Option<RuleSpec> {
    let steps = &map.rules.get(rule as usize)?.as_ref()?.steps;
    let [Step::Take(taken), ref choices @ .., Step::Emit] = *steps.strip_prefix(&[TRIES]).unwrap_or(steps)
    else {
        return None;
    };
    let failure_domain = match *choices {
        [Step::ChooseleafFirstn { num: 0, kind } | Step::ChooseFirstn { num: 0, kind: kind @ 0 }] => {
            map.type_names.get(&kind)?.clone()
        }
        _ if *choices == room_steps(map)? => RuleSpec::ROOMS.to_owned(),
        _ => return None,
    };
    let name = map.item_names.get(&taken)?.as_str();
    let (root, class) =
        name.split_once('~').map_or((name, None), |(root, class)| (root, Some(class.to_owned())));
    Some(RuleSpec { root: root.to_owned(), class, failure_domain })
}

/// Returns the number of a rule, and creates it if necessary.
pub fn provide(map: &mut CrushMap, spec: &RuleSpec) -> Result<u32, Refusal> {
    let (name, class) = (spec.name(), spec.class.as_deref());
    edit::check_lengths([&name])?;
    if let Ok(rule) = crush::rule(map, Some(&name))
        && describe(map, rule).as_ref() == Some(spec)
    {
        return Ok(rule);
    }
    if let Some(class) = class.filter(|class| map.class_by_name(class).is_none()) {
        let why = format!(
            "no OSD has class '{class}'; `cairn osd tree` shows the classes, `cairn osd crush class` sets them"
        );
        return Err(Refusal::OfService { code: ErrorCode::NOENT, why });
    }
    let rooms = room_steps(map).filter(|_| spec.failure_domain == RuleSpec::ROOMS);
    let failure_domain = if rooms.is_some() { RACK } else { &spec.failure_domain };
    let (root, mode) = (&spec.root, ReplicaMode::Firstn);
    let rule = SimpleRule { name: &name, root, failure_domain, class, mode, is_erasure: false };
    let number = map.add_simple_rule(&rule)?;
    if let Some(rule) = &mut map.rules[number] {
        if let Some(rooms) = rooms {
            rule.steps.splice(1..2, rooms);
        }
        rule.steps.insert(0, TRIES);
    }
    Ok(number as u32)
}
