//! Peers of other releases at a real monitor.

use super::support::{Cluster, name, test};
use cairn_mon_api::message::{MonAnswer, MonCall, from_frame};
use cairn_mon_api::{Answer, Call, CallTag, ClusterCommand, Query, Reading, Request};
use cairn_net::{Config, ConnectError, Connection, Delivery, Endpoint, Expect, Receive};
use cairn_types::{Build, Level, Levels};
use cairn_wire::{ErrorCode, Frame, Kind, Lane, LaneSet, Message, Payload};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

struct Caller {
    connection: Connection,
    answers: mpsc::Receiver<Delivery>,
    _endpoint: Endpoint,
}

async fn connect(cluster: &Cluster, who: &str, build: Option<Build>) -> Result<Caller, ConnectError> {
    let config = Config { build, ..Config::new(cluster.identity(who), None) };
    let (endpoint, (sender, answers)) =
        (Endpoint::bind(config).await.expect("an endpoint"), mpsc::channel(4));
    let (expect, receive) = (Expect::Entity(name("mon.a")), Receive::Channel(sender));
    let connection = endpoint.connect(cluster.addrs["a"], &expect, LaneSet::CONTROL, receive).await?;
    Ok(Caller { connection, answers, _endpoint: endpoint })
}

impl Caller {
    async fn ask(&mut self, call: &impl Message) -> (Level, MonAnswer) {
        let frame = Frame::new(call, Payload::none()).expect("a frame");
        self.connection.send(Lane::Control, frame).await.expect("it is open");
        let Some(Delivery::Frame { frame, .. }) = self.answers.recv().await else { panic!("no answer") };
        (frame.level(), from_frame(&frame).expect("an answer"))
    }
}

fn release(level: u8) -> Build {
    Build { version: format!("0.{level}.0"), level: Level(level), role: Build::CLIENT.to_owned() }
}

const READ_MAP: MonCall = MonCall { tag: CallTag(1), call: Call::Read(Query::OsdMap(None)) };

#[test]
fn an_old_client_gets_what_it_can_read_until_it_is_shut_out() {
    test(async {
        let cluster = Cluster::start(&["a"]);
        let (admin, _updates) = cluster.client("client.admin").await;
        let map = admin.osd_map().await.expect("a map");
        assert_eq!(map.levels, Levels { cluster: Level::NEWEST, clients: Level::FIRST });

        // Release 0.1.1 tells no build.
        for build in [None, Some(release(2))] {
            let refused = connect(&cluster, "client.new", build).await.err().expect("a refusal");
            assert!(
                refused.is_refusal() && refused.to_string().contains("needs level 3 of its clients"),
                "{refused}"
            );
        }
        let mut old =
            connect(&cluster, "client.new", Some(release(3))).await.expect("old clients are welcome");
        let (level, MonAnswer { answer, .. }) = old.ask(&READ_MAP).await;
        assert_eq!((level, answer), (Level::RELEASED, Answer::Read(Box::new(Reading::OsdMap(map)))));
        let versions = admin.versions().await.expect("a list");
        let listed = versions.processes.iter().find(|process| process.name == name("client.new"));
        assert_eq!(listed.expect("it is listed").build, release(3));

        let refused =
            connect(&cluster, "osd.0", Some(release(3))).await.err().expect("a refusal").to_string();
        assert!(
            refused.contains("osd.0 runs cairn 0.3.0 with level 3, but this cluster needs level 4"),
            "{refused}"
        );

        let levels = Levels { cluster: Level::NEWEST, clients: Level::NEWEST };
        admin.change(Request::Cluster(ClusterCommand::Raise(levels))).await.expect("it is raised");
        old.connection.closed().await;
        let refused = connect(&cluster, "client.new", Some(release(3))).await.err().expect("a refusal");
        assert!(
            refused.is_refusal() && refused.to_string().contains("needs level 4 of its clients"),
            "{refused}"
        );
        // Levels never fall.
        admin
            .change(Request::Cluster(ClusterCommand::Raise(Levels::default())))
            .await
            .expect("nothing to do");
        assert_eq!(admin.osd_map().await.expect("a map").levels, levels);
    });
}

/// A query whose number no release has.
#[derive(Serialize, Deserialize)]
struct FutureCall(CallTag, u32, u32);

impl Message for FutureCall {
    const KIND: Kind = MonCall::KIND;
    const VERSION: u8 = MonCall::VERSION;
    const OLDEST_READER: u8 = MonCall::OLDEST_READER;
}

#[test]
fn an_unknown_request_gets_an_error_and_the_connection_stays() {
    test(async {
        let cluster = Cluster::start(&["a"]);
        cluster.client("client.admin").await.0.status().await.expect("it listens and leads");
        let newer = Build { version: "9.0.0".to_owned(), level: Level(99), role: Build::COMMAND.to_owned() };
        let mut caller = connect(&cluster, "client.admin", Some(newer)).await.expect("it connects");
        let (_, MonAnswer { tag, answer }) = caller.ask(&FutureCall(CallTag(7), 1, 9_999)).await;
        assert!(
            matches!((tag, &answer), (CallTag(7), Answer::Refused { code: ErrorCode::OPNOTSUPP, .. })),
            "{answer:?}"
        );
        let (level, MonAnswer { answer, .. }) = caller.ask(&READ_MAP).await;
        assert!(level == Level::NEWEST && matches!(answer, Answer::Read(_)), "{answer:?}");
    });
}
