use super::*;
use cairn_core::kit::Driver;

const LEASE: Duration = Duration::from_secs(3);

/// Renews the lease with an order.
fn order(driver: &mut Driver<Guard>, order: Order) -> Vec<Effect> {
    let until = driver.now().steady + LEASE;
    driver.handle(Event::Order { order, until })
}

fn running() -> Driver<Guard> {
    let mut driver = Driver::new(Guard::default());
    assert_eq!(order(&mut driver, Order::Start), [Effect::Register]);
    assert_eq!(driver.handle(Event::Registered { is_accepted: true }), [Effect::Start]);
    let until = Steady(0) + LEASE;
    let expected = [Effect::Admit { until }, Effect::Announce, Effect::Report(Guest::Running)];
    assert_eq!(driver.handle(Event::Started), expected);
    driver
}

#[test]
fn a_guest_is_silent_and_frozen_at_the_end_of_the_lease() {
    let mut driver = running();
    assert_eq!(driver.sleep(Duration::from_millis(2_999)), []);
    let frozen = [Effect::Silence, Effect::Freeze, Effect::Report(Guest::Frozen)];
    assert_eq!(driver.sleep(Duration::from_millis(1)), frozen);
    assert_eq!(driver.sleep(Duration::from_secs(7_200)), [], "it waits for an answer");
    let until = driver.now().steady + LEASE;
    let thawed = [Effect::Admit { until }, Effect::Thaw, Effect::Announce, Effect::Report(Guest::Running)];
    assert_eq!(order(&mut driver, Order::Keep), thawed);
}

#[test]
fn an_order_from_before_a_pause_does_not_thaw() {
    let mut driver = running();
    let late = Event::Order { order: Order::Keep, until: driver.now().steady + LEASE };
    driver.sleep(Duration::from_secs(3_600));
    assert_eq!(driver.handle(late), []);
    // The same for an order that comes before the tick at which the guest is frozen.
    let mut core = running().core;
    let (mut effects, now) = (Vec::new(), Now { steady: Steady(3_600_000_000), ..Now::default() });
    core.handle(now, late, &mut effects);
    assert_eq!(effects, [Effect::Silence, Effect::Freeze, Effect::Report(Guest::Frozen)]);
}

#[test]
fn an_incarnation_that_is_over_never_starts() {
    let mut driver = Driver::new(Guard::default());
    order(&mut driver, Order::Start);
    let rejected = driver.handle(Event::Registered { is_accepted: false });
    assert_eq!(rejected, [Effect::Report(Guest::Ended(End::Killed))]);
    assert_eq!(order(&mut driver, Order::Start), []);
}

#[test]
fn a_guest_that_starts_without_a_lease_is_never_on_the_network() {
    let mut driver = Driver::new(Guard::default());
    order(&mut driver, Order::Start);
    assert_eq!(driver.sleep(LEASE), []);
    assert_eq!(driver.handle(Event::Registered { is_accepted: true }), [], "it waits for a lease");
    assert_eq!(order(&mut driver, Order::Keep), [Effect::Start]);
    driver.sleep(LEASE);
    let effects = driver.handle(Event::Started);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Admit { .. })), "{effects:?}");
    assert!(effects.ends_with(&[Effect::Silence, Effect::Freeze, Effect::Report(Guest::Frozen)]));
}

#[test]
fn a_guest_that_does_not_shut_down_is_killed() {
    let mut driver = running();
    assert!(order(&mut driver, Order::ShutDown).ends_with(&[Effect::ShutDown]));
    let mut effects = Vec::new();
    for _ in 0..130 {
        effects.extend(driver.sleep(Duration::from_secs(1)));
        effects.extend(order(&mut driver, Order::ShutDown));
    }
    assert_eq!(effects.iter().filter(|effect| **effect == Effect::ShutDown).count(), 11, "every 10 s");
    let killed_at =
        effects.iter().position(|effect| !matches!(effect, Effect::Admit { .. } | Effect::ShutDown)).unwrap();
    assert_eq!(effects[killed_at..], [Effect::Silence, Effect::Kill], "once, and it stays silent");
    assert_eq!(driver.handle(Event::Ended(End::Failed)), [Effect::Report(Guest::Ended(End::Killed))]);
}

#[test]
fn a_killed_guest_never_gets_the_network_back() {
    let killed = [Effect::Silence, Effect::Kill];
    let mut driver = running();
    assert_eq!(order(&mut driver, Order::Kill), killed);
    for later in [Order::Kill, Order::Keep, Order::ShutDown] {
        assert_eq!(order(&mut driver, later), [], "{later:?}");
    }
    assert_eq!(driver.sleep(2 * LEASE), []);
    // A guest that is being started may come up after the kill.
    let mut driver = Driver::new(Guard::default());
    order(&mut driver, Order::Start);
    driver.handle(Event::Registered { is_accepted: true });
    assert_eq!(order(&mut driver, Order::Kill), killed);
    assert_eq!(driver.handle(Event::Started), killed);
    assert_eq!(order(&mut driver, Order::Keep), []);
    assert_eq!(driver.handle(Event::Ended(End::Killed)), [Effect::Report(Guest::Ended(End::Killed))]);
}

/// A guest of which the last part is being sent to another machine.
fn handed_over() -> Driver<Guard> {
    let mut driver = running();
    assert!(order(&mut driver, Order::Send).ends_with(&[Effect::Send]));
    assert!(!order(&mut driver, Order::Send).contains(&Effect::Send), "once");
    assert_eq!(driver.handle(Event::Sent(40)), [Effect::Report(Guest::Sending(40))]);
    let expected = [Effect::Silence, Effect::HandOver, Effect::Report(Guest::Sending(100))];
    assert_eq!(driver.handle(Event::Stopped), expected);
    driver
}

#[test]
fn a_guest_that_arrives_runs_when_the_monitors_agree() {
    let mut driver = Driver::new(Guard::default());
    assert_eq!(order(&mut driver, Order::Receive), [Effect::Receive]);
    assert_eq!(order(&mut driver, Order::Keep), []);
    assert_eq!(driver.handle(Event::Received), [Effect::Register]);
    // It answers at once, so it needs the network before it goes on.
    let effects = driver.handle(Event::Registered { is_accepted: true });
    assert!(matches!(effects[..], [Effect::Admit { .. }, Effect::Start]), "{effects:?}");
    assert!(driver.handle(Event::Started).ends_with(&[Effect::Announce, Effect::Report(Guest::Running)]));
    // Without a lease, the former process may still get the guest back.
    let mut driver = Driver::new(Guard::default());
    order(&mut driver, Order::Receive);
    driver.sleep(LEASE);
    assert_eq!(driver.handle(Event::Received), []);
    assert_eq!(order(&mut driver, Order::Keep), [Effect::Register]);
}

#[test]
fn a_guest_that_was_handed_over_goes_on_only_if_the_monitors_agree() {
    for is_accepted in [true, false] {
        let mut driver = handed_over();
        assert_eq!(driver.handle(Event::NotSent), [Effect::Freeze, Effect::Return]);
        assert_eq!(order(&mut driver, Order::Keep), [], "it has to be the answer to its question");
        let effects = driver.handle(Event::Returned { is_accepted });
        if is_accepted {
            assert!(effects.contains(&Effect::Thaw))
        } else {
            assert_eq!(effects, [Effect::Silence, Effect::Kill])
        }
    }
}

#[test]
fn a_guest_does_not_stand_still_for_long() {
    let mut driver = handed_over();
    assert_eq!(driver.sleep(SWITCH_MAX - Duration::from_millis(1)), []);
    assert_eq!(driver.sleep(Duration::from_millis(1)), [Effect::Freeze, Effect::Return]);
    // The same at once if nobody waits for it any more.
    let mut driver = handed_over();
    assert_eq!(order(&mut driver, Order::Keep), [Effect::Freeze, Effect::Return]);
    // Without a lease it stays where it is.
    driver.sleep(LEASE);
    assert_eq!(driver.handle(Event::Returned { is_accepted: true }), []);
    assert!(order(&mut driver, Order::Keep).contains(&Effect::Thaw));
}

#[test]
fn a_move_ends_with_its_order_or_the_lease() {
    let mut driver = running();
    order(&mut driver, Order::Send);
    assert!(order(&mut driver, Order::Keep).ends_with(&[Effect::Cancel]));
    assert_eq!(driver.handle(Event::Stopped), [], "it goes on");
    assert_eq!(driver.handle(Event::NotSent), [Effect::Return]);
    let goes_on = [Effect::Announce, Effect::Report(Guest::Running)];
    assert_eq!(driver.handle(Event::Returned { is_accepted: true }), goes_on);
    assert!(order(&mut driver, Order::Send).ends_with(&[Effect::Send]), "another attempt");
    let frozen = [Effect::Silence, Effect::Freeze, Effect::Report(Guest::Frozen), Effect::Cancel];
    assert_eq!(driver.sleep(LEASE), frozen);
}

#[test]
fn the_owner_sets_the_time_to_shut_down() {
    for seconds in [5, 600] {
        let mut driver = running();
        order(&mut driver, Order::ShutDown);
        let killed_after = (1..1_000).find(|_| {
            order(&mut driver, Order::ShutDownWithin(seconds));
            driver.sleep(SECOND).contains(&Effect::Kill)
        });
        assert_eq!(killed_after, Some(seconds));
    }
}

#[test]
fn a_guest_is_frozen_while_it_has_no_fence() {
    let mut driver = running();
    let frozen = [Effect::Silence, Effect::Freeze, Effect::Report(Guest::Frozen)];
    assert_eq!(driver.handle(Event::Fence { is_intact: false }), frozen);
    assert_eq!(order(&mut driver, Order::Keep), []);
    assert!(driver.handle(Event::Fence { is_intact: true }).contains(&Effect::Thaw));
    driver.handle(Event::Fence { is_intact: false });
    assert_eq!(order(&mut driver, Order::ShutDownWithin(1)), []);
    assert_eq!(driver.sleep(SECOND), [Effect::Silence, Effect::Kill], "it can still be stopped");
}

/// QEMU lets such a guest go on by itself if sending fails, and then only the fence keeps it off the network.
#[test]
fn a_guest_that_loses_its_fence_during_the_handover_is_frozen() {
    let mut driver = handed_over();
    assert_eq!(driver.handle(Event::Fence { is_intact: false }), [Effect::Freeze, Effect::Return]);
    assert_eq!(driver.handle(Event::Returned { is_accepted: true }), []);
    assert!(driver.handle(Event::Fence { is_intact: true }).contains(&Effect::Thaw));
}
