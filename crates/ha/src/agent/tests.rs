use super::*;
use crate::Assignment;
use cairn_core::kit::Driver;

const BOOT: BootId = BootId(7);
const ONE: Incarnation = Incarnation(1);

fn started() -> Driver<Agent> {
    let mut driver = Driver::new(Agent::new(BOOT, Capacity::default()));
    assert_eq!(driver.sleep(Duration::from_secs(5)), [], "it does not know the processes yet");
    assert_eq!(driver.handle(Event::Found(BTreeMap::new())).len(), 1);
    driver
}

fn answer(sent: Steady, version: u64, orders: &[(Incarnation, Order)]) -> Event {
    let assignment = |order| Assignment { vm: "web".parse().unwrap(), order };
    let orders = orders.iter().map(|&(incarnation, order)| (incarnation, assignment(order))).collect();
    Event::Answer(Answer { boot: BOOT, sent, lease_ms: 3_000, version, orders, ..Answer::default() })
}

#[test]
fn the_lease_counts_from_the_renewal() {
    let mut driver = started();
    let sent = driver.now().steady;
    driver.sleep(Duration::from_secs(2));
    driver.handle(answer(sent, 1, &[]));
    assert_eq!(driver.core.lease_until(), sent + Duration::from_secs(3));
}

#[test]
fn a_process_that_hangs_is_killed() {
    let mut driver = started();
    let kill = Effect::Kill { incarnation: ONE };
    let mut half_seconds = |handles: bool| {
        (0..200).find(|_| {
            let sent = driver.now().steady;
            driver.handle(answer(sent, 1, &[(ONE, Order::Start)]));
            if handles {
                driver.handle(Event::Handled { incarnation: ONE });
            }
            driver.sleep(Duration::from_millis(500)).contains(&kill)
        })
    };
    assert_eq!(half_seconds(true), None);
    assert_eq!(half_seconds(false), Some(60));
    // After a pause of the whole machine no process is killed for it.
    let mut driver = started();
    let sent = driver.now().steady;
    driver.handle(answer(sent, 1, &[(ONE, Order::Start)]));
    let mut effects = Vec::new();
    let later = Now { steady: sent + Duration::from_secs(3_600), ..driver.now() };
    driver.core.handle(later, Event::Tick, &mut effects);
    assert!(matches!(effects.as_slice(), [Effect::Renew(_)]), "{effects:?}");
}

#[test]
fn a_process_that_hangs_is_killed_at_the_end_of_the_lease() {
    for (handles, guest) in [(true, Guest::Running), (false, Guest::Running), (false, Guest::Sending(40))] {
        let mut driver = started();
        let sent = driver.now().steady;
        driver.handle(answer(sent, 1, &[(ONE, Order::Start)]));
        driver.handle(Event::Guest { incarnation: ONE, guest });
        driver.handle(answer(sent, 1, &[(ONE, Order::Keep)]));
        if handles {
            driver.handle(Event::Handled { incarnation: ONE });
        }
        let kill = Effect::Kill { incarnation: ONE };
        assert!(!driver.sleep(Duration::from_millis(2_999)).contains(&kill));
        assert_eq!(driver.sleep(Duration::from_millis(1)).contains(&kill), !handles);
    }
}

#[test]
fn answers_to_others_do_not_count() {
    let mut driver = started();
    let now = driver.now().steady;
    let Event::Answer(right) = answer(now, 5, &[(ONE, Order::Start)]) else { unreachable!() };
    for wrong in [
        Answer { boot: BootId(6), ..right.clone() },
        Answer { sent: now + Duration::from_secs(1), ..right.clone() },
    ] {
        assert_eq!(driver.handle(Event::Answer(wrong)), []);
    }
    driver.handle(Event::Answer(Answer { orders: BTreeMap::new(), ..right.clone() }));
    assert_eq!(driver.handle(Event::Answer(Answer { version: 4, ..right })), [], "it was overtaken");
}

#[test]
fn processes_follow_the_orders() {
    let mut driver = started();
    let until = driver.now().steady + Duration::from_secs(3);
    let tell = |order| Effect::Tell { incarnation: ONE, order, until };
    let sent = driver.now().steady;
    let spawn = Effect::Spawn { vm: "web".parse().unwrap(), incarnation: ONE };
    let effects = driver.handle(answer(sent, 1, &[(ONE, Order::Hold)]));
    assert!(matches!(effects[..], [Effect::Renew(_)]), "only the first answer is news: {effects:?}");
    assert_eq!(driver.handle(answer(sent, 1, &[(ONE, Order::Start)])), [spawn, tell(Order::Start)]);
    assert_eq!(driver.handle(answer(sent, 2, &[(ONE, Order::Keep)])), [tell(Order::Keep)]);
    assert_eq!(driver.handle(answer(sent, 3, &[])), [tell(Order::Kill)], "nobody wants it");
    let ended = Guest::Ended(End::Killed);
    let effects = driver.handle(Event::Guest { incarnation: ONE, guest: ended });
    let reports = |effects: &[Effect], expected: &[(Incarnation, Guest)]| {
        let [Effect::Renew(renewal)] = effects else { panic!("{effects:?}") };
        assert_eq!(renewal.guests, expected.iter().copied().collect());
    };
    reports(&effects, &[(ONE, ended)]);
    assert_eq!(driver.handle(answer(sent, 4, &[(ONE, Order::Start)])), [], "it does not start twice");
    driver.handle(answer(sent, 5, &[]));
    // After a restart of the machine there is no process of an incarnation that was started.
    reports(&driver.handle(answer(sent, 6, &[(ONE, Order::Keep)])), &[(ONE, Guest::Ended(End::Missing))]);
}

#[test]
fn renewals_tell_of_the_host_from_the_first_answer_on() {
    let mut driver = started();
    let sent = driver.now().steady;
    let host = crate::Host { emulates: true, ..Default::default() };
    driver.handle(Event::Capacity(Capacity { host: Some(host.clone()), ..Capacity::default() }));
    let effects = driver.handle(answer(sent, 4, &[(ONE, Order::Start)]));
    let mut renewal = Renewal {
        boot: BOOT,
        sent,
        guests: [(ONE, Guest::Starting)].into(),
        first_version: 4,
        ..Renewal::default()
    };
    renewal.capacity.host = Some(host);
    assert_eq!(effects.last(), Some(&Effect::Renew(renewal.clone())));

    let status = Status { is_emulated: true, ..Status::default() };
    renewal.statuses = [(ONE, status.clone())].into();
    assert_eq!(driver.handle(Event::Status { incarnation: ONE, status }), [Effect::Renew(renewal)]);
}
