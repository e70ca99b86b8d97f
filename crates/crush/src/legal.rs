//! Whether a set of OSDs obeys a rule: its root, its device class and its failure domains.

use crate::placement::Osds;
use crate::{CrushMap, Step};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// The way in which a set of OSDs breaks a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Violation {
    /// The rule never chooses this OSD.
    #[error("osd.{0} is out, has no weight, or is outside the root, class or failure domains of the rule")]
    NotAllowed(i32),
    /// Two OSDs would fail together.
    #[error("osd.{0} and osd.{1} share a failure domain")]
    SameDomain(i32, i32),
    /// The set has more OSDs than this.
    #[error("the rule chooses at most {0} OSDs")]
    TooMany(usize),
    /// The set has fewer OSDs than this.
    #[error("the rule finds {0} OSDs, and the set has fewer")]
    TooFew(usize),
    /// The set uses more buckets than a step chooses, or has the parts of the rule in another order.
    #[error("the steps of the rule cannot choose these OSDs in this order")]
    Shape,
}

/// A rule, prepared for checking many sets. The cost of a check does not depend on the size of the map.
#[derive(Clone, Debug)]
pub struct RuleCheck {
    parts: Vec<Part>,
}

/// The steps from one `take` to its `emit`.
#[derive(Clone, Debug)]
struct Part {
    /// Most OSDs that it adds to the result.
    quota: usize,
    /// For each choice, the most items that it takes below one item of the choice before. The last takes OSDs.
    widths: Vec<usize>,
    /// By OSD, the item of each choice that leads to it. Empty if none does.
    paths: Vec<Vec<i32>>,
    /// The bucket that it takes, and whether no other part has an OSD there.
    root: i32,
    is_apart: bool,
}

impl RuleCheck {
    /// Prepares a rule for a pool with `size` copies. A rule that does not exist allows no OSD.
    pub fn new(map: &CrushMap, rule: usize, size: usize, osds: &Osds) -> RuleCheck {
        let steps = map.rules.get(rule).and_then(Option::as_ref).map_or(&[][..], |rule| &rule.steps);
        let width = |num: i32| match num {
            1.. => num as usize,
            _ => size.saturating_sub(num.unsigned_abs() as usize),
        };
        let (mut parts, mut room) = (Vec::new(), size);
        let (mut root, mut choices) = (None, Vec::new());
        for step in steps {
            match *step {
                Step::Take(item) => (root, choices) = (Some(item), Vec::new()),
                Step::ChooseFirstn { num, kind } | Step::ChooseIndep { num, kind } => {
                    choices.push((kind, width(num)));
                }
                Step::ChooseleafFirstn { num, kind } | Step::ChooseleafIndep { num, kind } => {
                    choices.extend([(kind, width(num)), (0, 1)]);
                }
                Step::Emit => {
                    let quota =
                        choices.iter().map(|choice| choice.1).fold(1, usize::saturating_mul).min(room);
                    if let Some(root) = root.take().filter(|_| quota > 0) {
                        parts.push(Part::new(map, root, &choices, quota, osds));
                        room -= quota;
                    }
                }
                _ => {}
            }
        }
        for at in (0..parts.len()).filter(|_| steps.iter().filter(|step| **step == Step::Emit).count() > 1) {
            let is_shadow =
                |shadows: &&BTreeMap<i32, i32>| shadows.values().any(|shadow| *shadow == parts[at].root);
            let original =
                map.shadow_buckets.iter().find(|(_, shadows)| is_shadow(shadows)).map(|(id, _)| *id);
            let below = map.devices_below(original.unwrap_or(parts[at].root));
            let mut others = parts.iter().enumerate().filter(|(other, _)| *other != at);
            parts[at].is_apart = others.all(|(_, other)| below.iter().all(|osd| other.path(*osd).is_empty()));
        }
        RuleCheck { parts }
    }

    /// Whether the rule can choose an OSD. It may be down.
    pub fn allows(&self, osd: i32) -> bool {
        self.parts.iter().any(|part| !part.path(osd).is_empty())
    }

    /// The OSDs that the rule can choose, ascending.
    pub fn osds(&self) -> impl Iterator<Item = i32> {
        let end = self.parts.iter().map(|part| part.paths.len()).max().unwrap_or(0);
        (0..end as i32).filter(|&osd| self.allows(osd))
    }

    /// The largest item around an OSD from which the rule takes only one OSD.
    pub fn domain(&self, osd: i32) -> Option<i32> {
        self.parts.iter().find_map(|part| part.path(osd).get(part.domain_depth()).copied())
    }

    /// The larger buckets around an OSD's [domain](RuleCheck::domain) whose loss the replicas survive, such as its room,
    /// outermost first. Each comes with the most replicas that it gets.
    pub fn enclosures(&self, osd: i32) -> Vec<(i32, usize)> {
        let Some(part) = self.parts.iter().find(|part| !part.path(osd).is_empty()) else { return Vec::new() };
        let enclosure = |depth: usize| {
            let most =
                part.widths[depth + 1..].iter().fold(1_usize, |most, width| most.saturating_mul(*width));
            let is_survived = most < part.quota || part.is_apart && part.quota < self.quota();
            is_survived.then_some((part.path(osd)[depth], most.min(part.quota)))
        };
        (0..part.domain_depth()).filter_map(enclosure).collect()
    }

    /// Checks a set, which may be incomplete. Its order matters only if the rule has several `take` steps.
    pub fn check(&self, set: &[i32]) -> Result<(), Violation> {
        if let Some(&osd) = set.iter().find(|&&osd| !self.allows(osd)) {
            return Err(Violation::NotAllowed(osd));
        }
        if set.len() > self.quota() {
            return Err(Violation::TooMany(self.quota()));
        }
        match &self.parts[..] {
            [only] => only.check(set),
            parts => match (1..set.len()).find(|&at| set[..at].contains(&set[at])) {
                Some(twice) => Err(Violation::SameDomain(set[twice], set[twice])),
                None => divides(parts, set).then_some(()).ok_or(Violation::Shape),
            },
        }
    }

    /// Builds a legal set from those candidates that fit beside the earlier ones.
    pub fn select(&self, candidates: impl IntoIterator<Item = i32>) -> Vec<i32> {
        let mut set = Vec::new();
        for osd in candidates {
            if set.len() == self.quota() {
                break;
            }
            for at in (0..=set.len()).rev() {
                set.insert(at, osd);
                if self.check(&set).is_ok() {
                    break;
                }
                set.remove(at);
            }
        }
        set
    }

    /// Number of copies that have a place. With several `choose` steps it is a lower bound.
    pub fn most_copies(&self) -> usize {
        self.select(self.osds()).len()
    }

    fn quota(&self) -> usize {
        self.parts.iter().map(|part| part.quota).sum()
    }
}

/// Whether a set consists of what each part may emit, in turn.
fn divides(parts: &[Part], set: &[i32]) -> bool {
    let Some((first, rest)) = parts.split_first() else { return set.is_empty() };
    (0..=first.quota.min(set.len())).any(|len| first.check(&set[..len]).is_ok() && divides(rest, &set[len..]))
}

impl Part {
    /// `choices` are pairs of a type and a width.
    fn new(map: &CrushMap, root: i32, choices: &[(i32, usize)], quota: usize, osds: &Osds) -> Part {
        let mut chosen = vec![(root, vec![root])];
        for &(kind, _) in choices {
            // An item with several parents counts for one of them.
            let mut seen = BTreeSet::new();
            for (above, path) in std::mem::take(&mut chosen) {
                let found = items_below(map, above, kind, &mut seen);
                chosen.extend(found.into_iter().map(|item| (item, [&path[..], &[item]].concat())));
            }
        }
        let mut paths = vec![Vec::new(); osds.weights().len()];
        for (osd, path) in chosen {
            let state = osds.state(osd);
            if state.exists && state.weight.0 > 0 {
                paths[osd as usize] = path;
            }
        }
        let widths = [1].into_iter().chain(choices.iter().map(|choice| choice.1)).collect();
        Part { quota, widths, paths, root, is_apart: false }
    }

    fn path(&self, osd: i32) -> &[i32] {
        self.paths.get(osd as usize).map_or(&[], Vec::as_slice)
    }

    /// The choice after which each takes a single item.
    fn domain_depth(&self) -> usize {
        self.widths.iter().rposition(|&width| width > 1).unwrap_or(1).min(self.widths.len() - 1)
    }

    fn check(&self, set: &[i32]) -> Result<(), Violation> {
        let domain = self.domain_depth();
        for (at, &osd) in set.iter().enumerate() {
            let own = self.path(osd).get(domain).ok_or(Violation::NotAllowed(osd))?;
            if let Some(&other) = set[..at].iter().find(|&&other| self.path(other)[domain] == *own) {
                return Err(Violation::SameDomain(other, osd));
            }
        }
        let item = |at: usize, depth: usize| self.path(set[at])[depth];
        for depth in (1..=domain).filter(|&depth| self.widths[depth] < set.len()) {
            let is_first = |&at: &usize| (0..at).all(|earlier| item(earlier, depth) != item(at, depth));
            let below =
                |above| (0..set.len()).filter(|&at| item(at, depth - 1) == above).filter(is_first).count();
            if (0..set.len()).any(|at| below(item(at, depth - 1)) > self.widths[depth]) {
                return Err(Violation::Shape);
            }
        }
        Ok(())
    }
}

/// The topmost items of a type below `above` that have weight all the way. An OSD is below itself.
fn items_below(map: &CrushMap, above: i32, kind: i32, seen: &mut BTreeSet<i32>) -> Vec<i32> {
    let mut found = Vec::from_iter((above >= 0 && kind == 0).then_some(above));
    let mut open = Vec::from_iter(map.bucket(above));
    while let Some(bucket) = open.pop() {
        for (position, &item) in bucket.items.iter().enumerate() {
            if bucket.item_weight(position) == 0 || !seen.insert(item) {
                continue;
            }
            match map.bucket(item) {
                inner if inner.map_or(0, |inner| inner.kind.into()) == kind => found.push(item),
                inner => open.extend(inner),
            }
        }
    }
    found
}
