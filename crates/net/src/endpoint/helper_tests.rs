//! A lane that moves between its own thread and a helper.

use super::tests::pair_with;
use crate::{Carrier, CloseReason, Connection, Expect, Handler, Helpers, Receive, Tuning};
use bytes::Bytes;
use cairn_wire::op::OpReply;
use cairn_wire::{ErrorCode, Frame, Lane, LaneSet, Payload, RequestId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

struct Echo;

impl Handler for Echo {
    fn on_frame(&self, connection: &Connection, lane: Lane, frame: Frame) {
        let _ = connection.try_send(lane, frame);
    }

    fn on_closed(&self, _: &Connection, _: &CloseReason) {}
}

/// Reports each frame's number and whether a helper has received it, and `None` at the end.
struct Witness(mpsc::UnboundedSender<Option<(u64, bool)>>);

impl Handler for Witness {
    fn on_frame(&self, _: &Connection, _: Lane, frame: Frame) {
        let is_helper = std::thread::current().name() == Some("net-helper");
        self.0.send(Some((frame.message::<OpReply>().unwrap().user_version, is_helper))).unwrap();
    }

    fn on_closed(&self, _: &Connection, _: &CloseReason) {
        self.0.send(None).unwrap();
    }
}

struct Caller {
    connection: Connection,
    seen: mpsc::UnboundedReceiver<Option<(u64, bool)>>,
    sent: u64,
}

impl Caller {
    async fn send(&mut self, count: u64) {
        for user_version in self.sent..self.sent + count {
            let request = RequestId { client: 1, incarnation: 0, tid: 1 };
            let (epoch, results) = Default::default();
            let reply = OpReply { request, epoch, code: ErrorCode::OK, user_version, results };
            let frame = Frame::new(&reply, Payload::of(0, Bytes::from(vec![7; 64 << 10]))).unwrap();
            self.connection.send(Lane::Client, frame).await.unwrap();
        }
        self.sent += count;
    }

    /// Sends frames until one comes back on the wanted kind of thread. All must come back, in their order.
    async fn call_until(&mut self, wants_helper: bool, depth: u64, pause: Duration) {
        let mut has_moved = false;
        while !has_moved {
            self.send(depth).await;
            for due in self.sent - depth..self.sent {
                let (number, is_helper) = self.seen.recv().await.unwrap().unwrap();
                assert_eq!(number, due);
                has_moved |= is_helper == wants_helper;
            }
            tokio::time::sleep(pause).await;
        }
    }
}

#[tokio::test]
async fn a_lane_follows_the_load_and_delivers_nothing_after_its_end() {
    let pair = pair_with(Carrier::Tcp, Tuning::default()).await;
    let helpers = Helpers::new(2, f64::from(8 << 20), || false);
    pair.client.guard.lock().as_mut().unwrap().helpers = Some(helpers);
    let (witness, seen) = mpsc::unbounded_channel();
    let (lanes, witness) = (LaneSet::CLIENT, Receive::Handler(Arc::new(Witness(witness))));
    let accept = async { pair.server.accept().await.unwrap().accept(Receive::Handler(Arc::new(Echo))).await };
    let (connection, _) =
        tokio::join!(pair.client.connect(pair.addr, &Expect::Member, lanes, witness), accept);
    let mut caller = Caller { connection: connection.unwrap(), seen, sent: 0 };
    let test = async {
        for _ in 0..2 {
            caller.call_until(true, 16, Duration::ZERO).await;
            caller.call_until(false, 1, Duration::from_millis(100)).await;
        }
        caller.call_until(true, 16, Duration::ZERO).await;
        caller.send(32).await;
        caller.connection.abort();
        while caller.seen.recv().await.unwrap().is_some() {}
        assert_eq!(caller.seen.recv().await, None, "the handler is dropped without a further frame");
    };
    tokio::time::timeout(Duration::from_secs(60), test).await.expect("the test hangs");
}
