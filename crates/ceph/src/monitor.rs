//! What clients ask monitors and mgrs, and the replies.

use crate::ticket::Grant;
use crate::{Message, cephx, encode, list};
use cairn_mon_api::ceph::Key;
use cairn_types::{OsdMap, PoolId, PoolStat, SnapId};
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Malformed, Reader};

const GET_MAP: u16 = 5;
const STATFS: u16 = 13;
const STATFS_REPLY: u16 = 14;
const SUBSCRIBE: u16 = 15;
const AUTH: u16 = 17;
const AUTH_REPLY: u16 = 18;
const GET_VERSION: u16 = 19;
const GET_VERSION_REPLY: u16 = 20;
const POOL_OP_REPLY: u16 = 48;
const POOL_OP: u16 = 49;
const MON_COMMAND: u16 = 50;
const MON_COMMAND_REPLY: u16 = 51;
const POOL_STATS: u16 = 58;
const POOL_STATS_REPLY: u16 = 59;
const CONFIG: u16 = 62;
const COMMAND: u16 = 97;
const MGR_COMMAND: u16 = 0x709;

const GET_SERVICE_TICKETS: u16 = 0x200;
/// The fields for Ceph's Paxos with which many of these messages begin.
const PAXOS: [u8; 18] = [0; 18];
const FSID_LEN: usize = 16;

/// What a client wants of a monitor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ask {
    /// The monitor map, once.
    MonMap,
    /// Maps or settings by their names, each from a version on.
    Subscribe(Vec<(String, u64)>),
    /// New tickets for a set of services.
    Tickets(u32),
    /// A new ticket for the monitors. It gets one on a new connection.
    Authenticate,
    /// The newest epoch of the map with this name; the number is for the reply.
    Version(u64, String),
    /// The space of the cluster, or of a pool.
    Space(Option<PoolId>),
    /// The statistics of the pools with these names.
    PoolStats(Vec<String>),
    /// A change to pools.
    Pool(PoolOp),
    /// A command, as JSON.
    Command(String),
    /// Something else. See [`refuse_command`].
    Other,
}

/// A change to pools that librados makes without a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PoolOp {
    /// Creates a pool with this name and the default rule.
    Create(String),
    Remove(PoolId),
    /// Gets the number of a new snapshot.
    NextSnap(PoolId),
    /// Removes a snapshot.
    RemoveSnap(PoolId, SnapId),
    /// Snapshots of a whole pool, or a rule by its number.
    Unsupported,
}

fn strings(from: &mut Reader<'_>) -> Result<Vec<String>, Malformed> {
    (0..from.count(4)?).map(|_| from.string().map(str::to_owned)).collect()
}

impl Ask {
    /// Decodes a message. The result is never much larger than the message.
    pub fn decode(message: &Message) -> Result<Ask, Malformed> {
        let from = &mut Reader::new(&message.front);
        if matches!(message.kind, STATFS | POOL_OP | MON_COMMAND | POOL_STATS) {
            from.take(PAXOS.len() + FSID_LEN)?;
        }
        Ok(match message.kind {
            GET_MAP => Ask::MonMap,
            SUBSCRIBE => {
                let each = (0..from.count(13)?).map(|_| {
                    let (what, start, _flags) = (from.string()?, from.u64()?, from.u8()?);
                    Ok((what.to_owned(), start))
                });
                Ask::Subscribe(each.collect::<Result<_, _>>()?)
            }
            AUTH => {
                from.take(PAXOS.len() + 4)?;
                let request = from.bytes()?;
                if Reader::new(request).u16()? == GET_SERVICE_TICKETS {
                    Ask::Tickets(u32::from_le_bytes(*request.last_chunk().ok_or(Malformed)?))
                } else {
                    Ask::Authenticate
                }
            }
            GET_VERSION => Ask::Version(from.u64()?, from.string()?.to_owned()),
            STATFS if message.version >= 2 && from.u8()? != 0 => Ask::Space(Some(PoolId(from.i64()?))),
            STATFS => Ask::Space(None),
            POOL_STATS => Ask::PoolStats(strings(from)?),
            POOL_OP => {
                let (pool, op, _owner, snap) =
                    (PoolId(from.u32()?.into()), from.u32()?, from.u64()?, from.u64()?);
                let (name, _, rule) = (from.string()?, from.u8()?, from.u16()? as i16);
                Ask::Pool(match op {
                    0x01 if rule <= 0 => PoolOp::Create(name.to_owned()),
                    0x02 => PoolOp::Remove(pool),
                    0x21 => PoolOp::NextSnap(pool),
                    0x22 => PoolOp::RemoveSnap(pool, SnapId(snap)),
                    _ => PoolOp::Unsupported,
                })
            }
            MON_COMMAND => Ask::Command(strings(from)?.concat()),
            _ => Ask::Other,
        })
    }
}

/// Returns the refusal if this is a command for a mgr, or for one daemon. Its first words are those after which ceph-csi
/// does a mgr's task itself.
pub fn refuse_command(message: &Message) -> Option<Message> {
    matches!(message.kind, COMMAND | MGR_COMMAND).then(|| {
        Message::new(message.kind + 1, 1, message.tid, |out| {
            out.u32(ErrorCode::INVAL.0 as u32).string("No handler found: this is cairn, use `cairn --help`");
        })
    })
}

/// Returns the JSON of a command for a mgr.
pub fn mgr_command(message: &Message) -> Option<String> {
    // One that does not decode counts as empty, so that it is answered, too.
    let words = || strings(&mut Reader::new(message.front.get(FSID_LEN..)?)).ok();
    matches!(message.kind, COMMAND | MGR_COMMAND).then(|| words().unwrap_or_default().concat())
}

/// Replies to a command for a mgr, with its output or its error.
pub fn mgr_reply(command: &Message, outcome: Result<String, (ErrorCode, String)>) -> Message {
    let (code, remark) = outcome.as_ref().err().map_or((ErrorCode::OK, ""), |(code, why)| (*code, why));
    let message =
        Message::new(command.kind + 1, 1, command.tid, |out| _ = out.u32(code.0 as u32).string(remark));
    Message { data: outcome.into_iter().map(Into::into).collect(), ..message }
}

/// Settings for the client. Its own configuration overrides them.
pub fn config(settings: &[(&str, &str)]) -> Message {
    Message::new(CONFIG, 1, 0, |out| {
        list(out, settings, |out, (name, value)| _ = out.string(name).string(value))
    })
}

/// Replies to [`Ask::Tickets`]. Only the owner of the connection's session key can use them.
pub fn tickets(grant: &Grant<'_>, services: u32, session_key: &Key) -> Message {
    let tickets =
        encode(|out| grant.write_services(out.u16(GET_SERVICE_TICKETS).u32(0), services, session_key));
    Message::new(AUTH_REPLY, 1, 0, |out| {
        out.u32(cephx::METHOD).u32(0).u64(grant.client.session.0).bytes(&tickets).string("");
    })
}

/// Replies to [`Ask::Version`].
pub fn version(tid: u64, handle: u64, newest: u32) -> Message {
    Message::new(GET_VERSION_REPLY, 2, tid, |out| _ = out.u64(handle).u64(newest.into()).u64(1))
}

/// Replies to [`Ask::Space`].
pub fn space(tid: u64, map: &OsdMap, used_bytes: u64, free_bytes: u64, objects: u64) -> Message {
    let (used, free) = (used_bytes >> 10, free_bytes >> 10);
    Message::new(STATFS_REPLY, 1, tid, |out| {
        out.put(&map.fsid.0).u64(map.epoch.0.into()).u64(used + free).u64(used).u64(free).u64(objects);
    })
}

/// Replies to [`Ask::PoolStats`].
pub fn pool_stats(tid: u64, map: &OsdMap, pools: &[(&str, PoolStat)]) -> Message {
    /// The length of Ceph's counters after the first seven, with some to spare.
    const OTHER_COUNTERS: [u8; 320] = [0; 320];
    Message::new(POOL_STATS_REPLY, 2, tid, |out| {
        list(
            out.put(&PAXOS).put(&map.fsid.0),
            pools,
            |out, (name, PoolStat { stored_bytes, objects, counts, .. })| {
                let sum = encode(|out| {
                    out.section(19, 14, |out| {
                        out.u64(*stored_bytes).u64(*objects).u64(0).u64(counts.copies);
                        out.u64(0).u64(counts.degraded).u64(counts.unfound).put(&OTHER_COUNTERS);
                    });
                });
                out.string(name)
                    .section(6, 5, |out| _ = out.section(2, 2, |out| _ = out.put(&sum).u32(0)).put(&[0; 24]));
            },
        );
        out.u8(0);
    })
}

/// Replies to [`Ask::Pool`]. The client waits until it has this map.
pub fn pool_op(tid: u64, map: &OsdMap, code: ErrorCode, snap: Option<SnapId>) -> Message {
    Message::new(POOL_OP_REPLY, 1, tid, |out| {
        out.put(&PAXOS).put(&map.fsid.0).u32(code.0 as u32).u32(map.epoch.0).u8(snap.is_some().into());
        snap.into_iter().for_each(|snap| _ = out.bytes(&snap.0.to_le_bytes()));
    })
}

/// Replies to [`Ask::Command`]. `ceph` prints the `remark` as its error, and the `output` as its result.
pub fn command(tid: u64, code: ErrorCode, remark: &str, output: String) -> Message {
    let message = Message::new(MON_COMMAND_REPLY, 1, tid, |out| {
        out.put(&PAXOS).u32(code.0 as u32).string(remark).u32(0);
    });
    Message { data: vec![output.into()], ..message }
}
