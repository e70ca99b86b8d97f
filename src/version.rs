//! Which build this program is.

use cairn_types::Level;
use std::sync::LazyLock;

/// With its label, `strings` finds the version in a program that cannot be run.
static LABELLED: &str = concat!("cairn build: ", env!("CARGO_PKG_VERSION"), env!("CAIRN_COMMIT"));

/// Version and commit, such as `0.2.0+1a2b3c4d`. Sources without git history have no commit.
pub fn build() -> &'static str {
    std::hint::black_box(LABELLED).rsplit(' ').next().unwrap_or_default()
}

/// What `--version` prints after the name.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        format!("{} (build {}, level {})", env!("CARGO_PKG_VERSION"), build(), Level::NEWEST)
    });
    &TEXT
}

/// Sets what this process tells the cluster that it is, for `cairn versions`.
pub fn act_as(role: &str) {
    cairn_net::announce(build(), role);
}
