//! Node agents and signers under faults: their real code, files and certificates, with simulated clocks and messages.
//! One command or round of an agent runs at a time.
//!
//! `CAIRN_RUNS=N` runs more seeds, from `CAIRN_SEED=N` on. A failure prints its events.

mod events;
mod monitors;
mod network;
mod promises;
mod world;

use crate::authority::canary::Canary;
use crate::authority::{key, signers};
use cairn_conf::ClientConf;
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_types::SocketAddrs;
use events::{DAY_MS, Event, HOUR_MS};
use world::World;

const EVENTS: usize = 10;

/// Grows the cluster to three machines with a monitor and one without.
async fn fill(world: &mut World) -> Result<(), String> {
    for _ in world.machines.len()..4 {
        world.step(*world.machines.keys().next_back().unwrap(), Event::Invite).await?;
    }
    let plain: Vec<u8> = world.members().filter(|it| !it.has_monitor()).map(|it| it.host.n).collect();
    let missing = 3usize.saturating_sub(world.machines.len() - plain.len());
    for &n in plain.iter().take(missing) {
        world.step(n, Event::AddMonitor).await?;
        world.step(n, Event::Check).await?;
    }
    if world.machines.len() < 4 || world.network().monitors.map.mons.len() < 3 {
        return Err("the cluster cannot grow".to_owned());
    }
    if missing > 0 { world.settle().await } else { Ok(()) }
}

/// What a period is about. Rare orders of a few kinds of events would drown in a mix of all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Theme {
    /// Wrong clocks, and years.
    Time,
    /// A machine leaves, and others take its place.
    Machines,
    /// The CA is replaced, by an operator who finishes as soon as that is allowed.
    NewCa,
    /// A machine leaves right after it has replaced the CA.
    LostCa,
    /// A machine replaces the CA, and is off while the others renew their certificates.
    Unheard,
    /// The CA is replaced among all other events.
    All,
}

const THEMES: [Theme; 6] =
    [Theme::Time, Theme::Machines, Theme::NewCa, Theme::LostCa, Theme::Unheard, Theme::All];

/// Random events, of which one may take a machine away. Then the faults end.
async fn period(world: &mut World, rng: &mut Rng, theme: Theme) -> Result<(), String> {
    use Theme::*;
    const CLOCKS_MS: [u64; 5] = [HOUR_MS / 2, 3 * HOUR_MS, 40 * DAY_MS, 500 * DAY_MS, 2_000 * DAY_MS];
    let signers: Vec<u8> = world.members().filter(|it| it.has_key()).map(|it| it.host.n).collect();
    let (first, mut removal) =
        (*rng.choose(&signers).unwrap(), rng.choose(&[Event::Remove, Event::Destroy]).copied());
    if matches!(theme, NewCa | LostCa | Unheard | All) {
        world.step(first, Event::Replace).await?;
    }
    if theme == Unheard && world.is_young() {
        world.step(first, Event::Off).await?;
        world.step(first, Event::Days(400)).await?;
        for n in Vec::from_iter(world.machines.keys().copied()) {
            world.step(n, Event::Check).await?;
        }
        world.step(first, Event::On).await?;
    }
    world.step(first, Event::Loss(rng.between(0, 35))).await?;
    for at in 0..if matches!(theme, NewCa | All) { 3 * EVENTS } else { EVENTS } {
        if matches!((theme, at), (Machines, 0) | (LostCa, 1)) {
            world.step(first, removal.take().unwrap()).await?;
        }
        let n = *rng.choose(&Vec::from_iter(world.machines.keys().copied())).unwrap();
        let event = match (rng.below(20), theme) {
            (0, _) => Event::Off,
            (1..=10, _) if world.machines[&n].keeper.is_none() => Event::On,
            (1..=3, Time) | (1, All) => {
                Event::Clock(*rng.choose(&CLOCKS_MS).unwrap() as i64 * if rng.one_in(2) { 1 } else { -1 })
            }
            (4..=6, Time | LostCa) | (4, Machines | All) if world.is_young() => {
                Event::Days(*rng.choose(&[400, 1_200]).unwrap())
            }
            (5, All) => removal.take().unwrap_or(Event::Check),
            (7, Machines | All) if world.members().count() < 5 => Event::Invite,
            (8, Machines | All) => Event::AskForKey,
            (9, LostCa | All) => Event::Replace,
            (11.., Machines | All)
                if !world.machines[&n].has_monitor() && world.network().monitors.map.mons.len() < 3 =>
            {
                Event::AddMonitor
            }
            _ => Event::Check,
        };
        world.step(n, event).await?;
        let ready =
            world.members().find(|it| it.keeper.is_some() && world.may_finish(it)).map(|it| it.host.n);
        if let Some(n) = ready {
            world.step(n, Event::Finish).await?;
            // Only a join, a yearly renewal or a wrong clock excuses a machine that is cut off: see docs/guide/security.md.
            if theme == NewCa && !world.may_finish(&world.machines[&n]) {
                world.cut_off.clear();
                break;
            }
        }
    }
    world.settle().await
}

/// Returns the promise that was broken, with the events before.
fn run(seed: u64, themes: &[Theme]) -> Option<String> {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
        let (mut world, mut rng) = (World::new(seed).await, Rng::fork(seed, "events"));
        let outcome = async {
            for &theme in themes {
                fill(&mut world).await?;
                period(&mut world, &mut rng, theme).await?;
            }
            Ok::<(), String>(())
        };
        let what = outcome.await.err()?;
        Some(format!("seed {seed}: {what}\n  {}", world.trace.join("\n  ")))
    })
}

#[test]
fn signers_keep_their_promises() {
    let shuffled = |seed| {
        let mut themes = THEMES;
        Rng::fork(seed, "themes").shuffle(&mut themes);
        run(seed, &themes)
    };
    let failed: Vec<String> = seeds::range(93..94).filter_map(shuffled).take(10).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Two monitors with expired certificates. n1 has learned of that on n4 before n4 was listed as a signer.
async fn expired_beside_an_unknown_signer() -> World {
    let mut world = World::new(1).await;
    fill(&mut world).await.unwrap();
    let replaced = [(3, Event::Destroy), (4, Event::AddMonitor), (1, Event::Check), (4, Event::Check)];
    for (n, event) in replaced.into_iter().chain([(2, Event::Destroy), (1, Event::Days(1_200))]) {
        world.step(n, event).await.unwrap();
        assert!(world.trace.last().unwrap().ends_with("Ok(())"), "{:#?}", world.trace);
    }
    world
}

#[tokio::test]
async fn expired_signers_find_a_new_monitor_that_they_do_not_know_as_a_signer() {
    let mut world = expired_beside_an_unknown_signer().await;
    Canary::set(Some(Canary::ListedSignersOnly));
    assert_eq!(world.settle().await, Err("there is no quorum".to_owned()));
    Canary::set(None);
    assert_eq!(world.settle().await, Ok(()), "{:#?}", world.trace);
}

#[tokio::test]
async fn a_false_claim_to_be_a_signer_is_not_remembered() {
    let world = expired_beside_an_unknown_signer().await;
    let (n1, n4) = (&world.machines[&1], world.machines[&4].conf().authority);
    let (node, ca) = (n1.conf(), key::load(&n1.layout).unwrap());
    let before = signers::remembered(&n1.layout);
    let other_port = n4.ips().at(n4.port() ^ 1);
    let other_machine = SocketAddrs { second: Some(network::address(9).first), ..n4 };
    for claimed in [other_port, other_machine, network::address(9).at(n4.port())] {
        signers::learn(&n1.host, &n1.layout, &node, &ca, claimed).await.unwrap();
        assert_eq!(signers::remembered(&n1.layout), before, "{claimed}");
    }
    let monitors = ClientConf::load(&n1.layout.client_conf()).unwrap().monitors;
    let others: Vec<_> = monitors.iter().copied().filter(|monitor| monitor.ip() != n4.ip()).collect();
    n1.layout.set_monitors(&others).unwrap();
    signers::learn(&n1.host, &n1.layout, &node, &ca, n4).await.unwrap();
    assert_eq!(signers::remembered(&n1.layout), before, "only the machine of a known monitor is asked");
    n1.layout.set_monitors(&monitors).unwrap();
    for _ in 0..2 {
        signers::learn(&n1.host, &n1.layout, &node, &ca, n4).await.unwrap();
        assert_eq!(signers::remembered(&n1.layout), [before.as_slice(), &[n4]].concat());
    }
}

#[test]
fn every_canary_is_found() {
    // Each search begins at a seed that has found the bug before.
    for (canary, theme, first, says) in [
        (Canary::AnyClock, Theme::Time, 1, "by a wrong clock"),
        (Canary::NoReissue, Theme::Time, 2, "no quorum"),
        (Canary::KeyForAll, Theme::Machines, 15, "without a monitor"),
        (Canary::KeyAskedOnce, Theme::Machines, 1, "does not sign"),
        (Canary::RemovedKeepsKey, Theme::Machines, 1, "keeps the key"),
        (Canary::RecordedBeforeDelivery, Theme::NewCa, 9, "is cut off"),
        (Canary::RenewedByOldCa, Theme::NewCa, 56, "is cut off"),
        (Canary::NewestCaOnly, Theme::LostCa, 35, "is cut off"),
        (Canary::FinishByDatesAlone, Theme::Unheard, 1, "is cut off"),
    ] {
        Canary::set(Some(canary));
        let seed =
            (first..first + 150).find(|seed| run(*seed, &[theme]).is_some_and(|what| what.contains(says)));
        Canary::set(None);
        let seed = seed.unwrap_or_else(|| panic!("{canary:?} was not found"));
        println!("{canary:?}: seed {seed}");
        assert_eq!(run(seed, &[theme]), None, "without {canary:?}");
    }
}
