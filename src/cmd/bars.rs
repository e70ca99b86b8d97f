//! Draws progress events on stderr, if that is a terminal.

use cairn_admin::progress::{Follower, Observer, State};
use indicatif::{ProgressBar, ProgressStyle};
use std::io::Write as _;

/// The observer of a command. The work goes on when the terminal is gone.
pub const TERMINAL: Observer =
    Observer { follow, note: |text| _ = writeln!(std::io::stderr(), "note: {text}") };

fn follow(first: &State) -> Follower {
    let template = match first.unit {
        None => "{spinner} {elapsed} {msg}".to_owned(),
        Some("bytes") => {
            "{msg} {wide_bar} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, {eta} left"
                .to_owned()
        }
        Some(unit) => format!("{{msg}} {{wide_bar}} {{pos}} of {{len}} {unit}, {{eta}} left"),
    };
    // It clears its line when it is dropped.
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template(&template) {
        bar.set_style(style);
    }
    Box::new(move |state| {
        bar.set_length(state.total);
        bar.set_position(state.done);
        bar.set_message(state.step.clone());
    })
}
