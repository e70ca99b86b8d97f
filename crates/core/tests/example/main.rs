//! The example of `docs/internals/cores.md`: a core, and its tests with the kit.

mod watcher;

use cairn_core::kit::network::{Fate, HostId, Network, Weather};
use cairn_core::kit::timeline::Timeline;
use cairn_core::kit::{Driver, Rng, golden};
use cairn_core::{Core, Now, Steady};
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;
use watcher::{Effect, Event, Watcher};

#[test]
fn a_silent_peer_is_reported_once() {
    let mut watcher = Driver::new(Watcher::default());
    assert_eq!(watcher.sleep(Duration::from_millis(2_500)), [Effect::Ping, Effect::Ping, Effect::Ping]);
    assert_eq!(watcher.handle(Event::Tick), [], "early");
    assert_eq!(watcher.sleep(Duration::from_secs(1)), [Effect::ReportLost, Effect::Ping]);
    assert_eq!(watcher.sleep(Duration::from_secs(1)), [Effect::Ping]);
}

const OWN: HostId = HostId(0);
const PEER: HostId = HostId(1);

enum Happens {
    Wakeup,
    Ping,
    Answer,
}

/// Runs the watcher for `seconds`, with a peer that always answers. Returns what has happened.
fn over_a_bad_network(seed: u64, seconds: u64) -> String {
    let weather = Weather { loss_permille: 400, ..Weather::CALM };
    let mut network = Network::new(Rng::new(seed), weather);
    let mut line = Timeline::default();
    let (mut watcher, mut effects, mut log) = (Watcher::default(), Vec::new(), String::new());
    line.at(Steady(0), Happens::Wakeup);
    while let Some(happens) = line.next() {
        let at = line.now();
        if at > Steady(0) + Duration::from_secs(seconds) {
            break;
        }
        let now = Now { steady: at, ..Now::default() };
        let (from, to, then) = match happens {
            Happens::Ping => (PEER, OWN, Happens::Answer),
            Happens::Answer => {
                writeln!(log, "{at} answer").unwrap();
                watcher.handle(now, Event::Answer, &mut effects);
                continue;
            }
            Happens::Wakeup => {
                watcher.handle(now, Watcher::tick(), &mut effects);
                line.at(watcher.next_wakeup().unwrap(), Happens::Wakeup);
                effects.drain(..).for_each(|effect| writeln!(log, "{at} {effect:?}").unwrap());
                (OWN, PEER, Happens::Ping)
            }
        };
        if let Fate::Arrives(times) = network.datagram(at, from, to) {
            line.at(times[0], then);
        }
    }
    log
}

#[test]
fn a_seed_always_tells_the_same_story() {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/example/bad_network.txt");
    golden(&recorded, &over_a_bad_network(3, 20));
}

#[test]
fn the_document_shows_this_core() {
    let document = include_str!("../../../../docs/internals/cores.md");
    assert!(document.contains(include_str!("watcher.rs")), "copy watcher.rs to docs/internals/cores.md");
}
