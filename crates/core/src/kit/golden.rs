//! Recorded texts.

use std::path::Path;

/// Compares `text` with the file at `path`.
///
/// `CAIRN_GOLDEN=write` records a missing file. It never overwrites one: delete it to record it again, and read the
/// difference before you commit it.
///
/// # Panics
///
/// If the file is missing, or has another text.
#[track_caller]
pub fn golden(path: &Path, text: &str) {
    let shown = path.display();
    if !path.exists() && is_recording() {
        std::fs::write(path, text).unwrap_or_else(|error| panic!("cannot write {shown}: {error}"));
    }
    let recorded = std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("cannot read {shown}: {error}; CAIRN_GOLDEN=write records it"));
    let lines = recorded.lines().zip(text.lines()).enumerate();
    if let Some((at, (old, new))) = lines.into_iter().find(|(_, (old, new))| old != new) {
        panic!(
            "{shown}:{}:\n  recorded: {old}\n  now:      {new}\nA format needs a new version first: see CONTRIBUTING.md",
            at + 1
        );
    }
    assert_eq!(recorded, text, "{shown} has more or fewer lines");
}

pub(super) fn is_recording() -> bool {
    std::env::var("CAIRN_GOLDEN").is_ok_and(|value| value == "write")
}
