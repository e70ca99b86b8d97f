//! Watches the daemons of a cluster that runs in the foreground.

use super::bring_up::Daemons;
use cairn_machine::dir_option;
use std::collections::BTreeSet;
use std::future::Future;

/// Reports daemons that end, until this process is asked to stop.
pub async fn attend(mut daemons: Daemons, mut asked_to_stop: impl Future<Output = ()> + Unpin) {
    let dir = dir_option(daemons.layout().dir());
    let mut reported = BTreeSet::new();
    loop {
        for (name, why) in daemons.agent.failed() {
            if reported.insert(name.clone()) {
                eprintln!("{why}. Start it again with `cairn dev start {name}{dir}`.");
            }
        }
        tokio::select! {
            () = daemons.agent.changed() => {}
            () = &mut asked_to_stop => return,
        }
    }
}
