//! Rules that are given by a root, a device class and a failure domain.

use super::{Refusal, crush, edit};
use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::{CrushMap, Step};
use cairn_mon_api::RuleSpec;
use cairn_wire::ErrorCode;

/// With the usual 50 tries, three hosts weighted 1:4:4 leave one group in 400 without its third copy.
const TRIES: Step = Step::SetChooseTries(100);

/// Describes a rule, or returns `None` if it has other steps than one that is made from a [`RuleSpec`].
pub fn describe(map: &CrushMap, rule: u32) -> Option<RuleSpec> {
    let steps = &map.rules.get(rule as usize)?.as_ref()?.steps;
    let [Step::Take(taken), choice, Step::Emit] = *steps.strip_prefix(&[TRIES]).unwrap_or(steps) else {
        return None;
    };
    let (Step::ChooseleafFirstn { num: 0, kind } | Step::ChooseFirstn { num: 0, kind: kind @ 0 }) = choice
    else {
        return None;
    };
    let name = map.item_names.get(&taken)?.as_str();
    let (root, class) =
        name.split_once('~').map_or((name, None), |(root, class)| (root, Some(class.to_owned())));
    Some(RuleSpec { root: root.to_owned(), class, failure_domain: map.type_names.get(&kind)?.clone() })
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
    let (root, failure_domain, mode) = (&spec.root, &spec.failure_domain, ReplicaMode::Firstn);
    let rule = SimpleRule { name: &name, root, failure_domain, class, mode, is_erasure: false };
    let number = map.add_simple_rule(&rule)?;
    if let Some(rule) = &mut map.rules[number] {
        rule.steps.insert(0, TRIES);
    }
    Ok(number as u32)
}
