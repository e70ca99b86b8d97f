//! Parts shared by all protocols: request ids, replies, error codes, and the messages that maintain a lane.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Unique id of a request. A resend carries the same id, and no request is applied twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RequestId {
    /// Number of the sender's session, assigned by the monitors and never reused.
    pub client: u64,
    /// Incremented when the sender restarts without a record of what it sent.
    pub incarnation: u32,
    /// Sequence number of the sender's requests.
    pub tid: u64,
}

impl RequestId {
    /// Id of a request that came by the Ceph protocol.
    pub fn of_ceph(client: u64, tid: u64) -> RequestId {
        RequestId { client, incarnation: u32::MAX, tid }
    }

    /// Returns whether the request came by the Ceph protocol. The rules of RADOS hold for it where they differ.
    pub fn is_of_ceph(&self) -> bool {
        self.incarnation == u32::MAX
    }
}

/// Result of an operation: zero or a negative Linux `errno`, as in RADOS.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ErrorCode(pub i32);

macro_rules! error_codes {
    ($($name:ident = $code:literal, $text:literal;)*) => {
        impl ErrorCode {
            $(#[doc = $text] pub const $name: ErrorCode = ErrorCode($code);)*

            /// Returns the name and the meaning of a code that cairn uses.
            pub fn known(self) -> Option<(&'static str, &'static str)> {
                match self {
                    $(ErrorCode::$name => Some((stringify!($name), $text)),)*
                    _ => None,
                }
            }
        }
    };
}

error_codes! {
    OK = 0, "success";
    PERM = -1, "operation not permitted";
    NOENT = -2, "no such object, image or entry";
    IO = -5, "input/output error";
    RANGE = -34, "out of range or buffer too small";
    AGAIN = -11, "temporarily unavailable, retry";
    ACCES = -13, "permission denied";
    BUSY = -16, "busy or held by another client";
    EXIST = -17, "exists already";
    INVAL = -22, "invalid argument";
    NOSPC = -28, "no space left";
    ROFS = -30, "read-only";
    NODATA = -61, "no such attribute or key";
    REMOTE = -66, "this part of a clone is still in its parent";
    OVERFLOW = -75, "value too large";
    RESTART = -85, "to be sent again with all snapshots";
    MSGSIZE = -90, "too much for one operation";
    OPNOTSUPP = -95, "not supported by this version";
    BLOCKLISTED = -108, "this client is in the blocklist";
    TIMEDOUT = -110, "timed out";
    STALE = -116, "sent with an outdated map";
    DQUOT = -122, "quota reached";
    CANCELED = -125, "canceled because a condition did not hold";
    NOTRECOVERABLE = -131, "resent too late to know whether it was executed; read the object before a retry";
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.known() {
            Some((_, text)) => write!(f, "{text} ({})", self.0),
            None => write!(f, "error {}", self.0),
        }
    }
}

/// Sent after a period without other messages, to show that the sender is alive. Needs no reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeepAlive {}

/// The last message on a lane.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Goodbye {
    /// Reason for closing.
    pub reason: GoodbyeReason,
}

/// Reason for an orderly close of a connection. New variants are added at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GoodbyeReason {
    /// The sender no longer needs the connection.
    Done,
    /// The sending process is shutting down.
    Shutdown,
    /// The receiver was removed from the cluster map.
    Evicted,
}

impl fmt::Display for GoodbyeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            GoodbyeReason::Done => "no longer needed",
            GoodbyeReason::Shutdown => "shutting down",
            GoodbyeReason::Evicted => "removed from the map",
        })
    }
}

/// Reply to a request that returns nothing but its result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// Id of the request.
    pub request: RequestId,
    /// Result of the request.
    pub code: ErrorCode,
    /// Explanation in one sentence; empty if the code is sufficient.
    pub text: String,
}

/// Requests an [`EchoReply`]. Used by tests and measurements.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Echo {
    /// Id that the reply repeats.
    pub request: RequestId,
    /// Whether the reply returns the payload.
    pub return_payload: bool,
}

/// Reply to an [`Echo`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EchoReply {
    /// Id of the echo.
    pub request: RequestId,
    /// Length of the payload that came with the echo, in bytes.
    pub payload_len_bytes: u64,
}
