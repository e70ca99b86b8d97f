//! Messages and handshakes between releases.

use bytes::BytesMut;
use cairn_types::{Build, Fsid, Health, HealthCheck, HealthCode, Level, Severity, Since, UnitSince};
use cairn_wire::handshake::{Handshake, Hello, Offer};
use cairn_wire::{Frame, Kind, Lane, LaneSet, Message, Payload, codec};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Record {
    before: u8,
    #[serde(default, with = "Since::<2>")]
    added: u16,
    choice: Choice,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Choice {
    Old,
    #[serde(with = "UnitSince::<2>")]
    New,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Records(Vec<Record>);

impl Message for Records {
    const KIND: Kind = Kind(60_000);
    const VERSION: u8 = 1;
    const OLDEST_READER: u8 = 1;
}

fn records(added: u16, choice: Choice) -> Records {
    Records(vec![Record { before: 7, added, choice }; 2])
}

#[test]
fn a_message_has_the_lowest_level_that_has_all_of_it() {
    for (message, level) in
        [(records(0, Choice::Old), 1), (records(5, Choice::Old), 2), (records(0, Choice::New), 2)]
    {
        let frame = Frame::new(&message, Payload::none()).unwrap();
        assert_eq!((frame.level(), frame.message::<Records>().unwrap()), (Level(level), message));
    }
}

#[test]
fn an_old_peer_gets_the_old_bytes_of_nested_records() {
    let frame = Frame::at(Level::FIRST, &records(5, Choice::Old), Payload::none()).unwrap();
    let record = [7, 0, 0, 0, 0];
    assert_eq!(
        frame.message_bytes()[..],
        [&[1, 1, 18, 0, 0, 0][..], &2u64.to_le_bytes(), &record, &record].concat()
    );
    assert_eq!(frame.message::<Records>().unwrap(), records(0, Choice::Old));
    assert!(Frame::at(Level::FIRST, &records(0, Choice::New), Payload::none()).is_err());
}

#[test]
fn nothing_is_left_out_unnoticed_where_no_level_is_stated() {
    assert!(codec::encode(&records(0, Choice::Old), &mut Vec::new()).is_ok());
    assert!(codec::encode(&records(5, Choice::Old), &mut Vec::new()).is_err());
}

#[test]
fn a_message_of_a_newer_level_is_refused_by_name() {
    let entry = &cairn_wire::registry::KINDS[2];
    let mut bytes = (entry.sample)().to_vec();
    bytes[5] = Level::NEWEST.0;
    let error = (entry.round_trip)(&bytes).unwrap_err().to_string();
    assert!(error.starts_with(&format!("reply has level {}", Level::NEWEST.0 + 1)), "{error}");
}

fn check(summary: &str) -> HealthCheck {
    let (summary, next_step) = (summary.to_owned(), format!("fix {summary}"));
    HealthCheck { severity: Severity::Warning, summary, count: 1, detail: Vec::new(), next_step }
}

fn encode_at(level: Level, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    level.scope(|| codec::encode(value, &mut bytes)).unwrap();
    bytes
}

#[test]
fn an_unknown_health_code_passes_through() {
    let decode = |name: &str| Level(2).scope(|| codec::decode::<HealthCode>(&encode_at(Level(2), &name)));
    let unknown = decode("DISK_ON_FIRE").unwrap();
    assert_eq!(unknown.to_string(), "DISK_ON_FIRE");
    assert!(["", "lower", "\u{1b}[2J", &"A".repeat(41)].into_iter().all(|name| decode(name).is_err()));

    let mut health = Health::default();
    health.add(HealthCode::OsdMapFlags, check("noout"));
    health.add(unknown, check("smoke"));
    assert_eq!(Level(2).scope(|| codec::decode::<Health>(&encode_at(Level(2), &health))).unwrap(), health);
}

#[test]
fn a_handshake_tells_the_build_behind_what_old_peers_read() {
    let offer = Offer::ours(Fsid([1; 16]), "client.n1".parse().unwrap(), 5);
    let welcome = Handshake::Welcome(offer.answer(&offer, [None, None]).unwrap());
    let hello = |host| Hello {
        offer: offer.clone(),
        connection: [2; 16],
        lane: Lane::Control,
        lanes: LaneSet::ALL,
        host,
    };
    let build = Build { version: "0.2.0+1a2b3c4d".to_owned(), level: Level(2), role: Build::vm_role(&"web") };
    for message in [welcome, Handshake::Hello(hello(None)), Handshake::Hello(hello("n1".parse().ok()))] {
        for (told, read) in [
            (None, None),
            (Some(build.clone()), Some(build.clone())),
            (Some(build.as_role("\u{1b}[2J")), Some(build.as_role("?"))),
        ] {
            let mut bytes = BytesMut::new();
            message.encode_with_build(told.as_ref(), &mut bytes);
            assert_eq!(Handshake::decode_with_build(&mut bytes), Ok(Some((message.clone(), read))));
        }
    }
}
