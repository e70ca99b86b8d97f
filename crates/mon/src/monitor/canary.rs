//! Deliberate bugs in the handling of levels, which the simulation must find.

/// A deliberate bug of the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LevelCanary {
    /// Writes every entry at the newest level that it has.
    WritesNewestForm,
    /// Carries out a request whose result is above the cluster's level.
    AcceptsNewFeature,
    /// Raises the level without looking at the builds.
    RaisesBlindly,
}
