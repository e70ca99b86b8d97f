//! The build that this process tells its peers.

use cairn_types::{Build, Level};
use parking_lot::Mutex;

static OWN: Mutex<Option<Build>> = Mutex::new(None);

/// Sets the version and the role that new endpoints of this process tell.
pub fn announce(version: &str, role: &str) {
    *OWN.lock() = Some(Build { version: version.to_owned(), level: Level::NEWEST, role: role.to_owned() });
}

/// The build of this process. A program that has announced nothing is a client with the version of this library.
pub fn own_build() -> Build {
    OWN.lock().clone().unwrap_or_else(|| Build {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: Level::NEWEST,
        role: Build::CLIENT.to_owned(),
    })
}
