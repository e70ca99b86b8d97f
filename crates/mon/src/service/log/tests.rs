use super::*;
use cairn_mon_api::log::{Importance, Source};

fn entry(subject: &str, is_down: bool) -> Entry {
    let importance = if is_down { Importance::Warning } else { Importance::Info };
    Entry::new(
        importance,
        Source::Osd,
        subject,
        &format!("{subject} is {}", if is_down { "down" } else { "up" }),
    )
}

#[test]
fn an_osd_that_flaps_for_a_month_leaves_its_first_and_its_last_entries() {
    let mut log = ClusterLog::default();
    log.append(vec![entry("osd.1", true)], Timestamp(0));
    let flaps = 30 * 24 * 6;
    (0..flaps).for_each(|n| log.append(vec![entry("osd.0", n % 2 == 0)], Timestamp(n * 600_000)));
    let page = log.page(LogQuery::ALL);
    assert_eq!((page.len(), page[0].1.text.as_str()), (1 + BURST_MAX, "osd.1 is down"));
    assert_eq!(page.iter().map(|(_, entry)| u64::from(entry.replaces) + 1).sum::<u64>(), 1 + flaps);
    let (_, last) = page.last().unwrap();
    assert_eq!(
        (last.at, last.message()),
        (Timestamp((flaps - 1) * 600_000), "osd.0 is up [repeats: 2148 left out]".into())
    );
    log.append(vec![entry("osd.0", true)], Timestamp(flaps * 600_000 + QUIET_MS));
    assert_eq!(log.entries.len(), 2 + BURST_MAX, "a later failure is one of its own");
}

#[test]
fn the_oldest_entries_make_room_and_pages_have_the_newest() {
    let mut log = ClusterLog::default();
    for round in 0..30 {
        log.append(
            (0..1_000).map(|n| entry(&format!("osd.{round}{n:03}"), n == 7)).collect(),
            Timestamp(round),
        );
    }
    let bytes: usize = log.entries.values().map(size_of_entry).sum();
    assert!((BYTES_MAX - 100..=BYTES_MAX).contains(&bytes), "{bytes}");
    let ids = |query| Vec::from_iter(log.page(query).into_iter().map(|(id, _)| id));
    assert_eq!(ids(LogQuery::ALL).len(), PAGE_MAX as usize);
    assert_eq!(ids(LogQuery { count: 2, before: 29_000, ..LogQuery::ALL }), [28_998, 28_999]);
    assert_eq!(ids(LogQuery { after: 29_999, ..LogQuery::ALL }), [30_000]);
    let (since, until) = (Timestamp(27), Timestamp(28));
    assert_eq!(ids(LogQuery { since, until, least: Importance::Warning, ..LogQuery::ALL }), [27_008, 28_008]);
}
