//! Netlink requests made during migration downtime. They take a tenth of a millisecond.
//! `nft` does the same, and needs twenty.
//!
//! Needs: root, nftables

use cairn_mon_api::hardware::Mac;
use libc::c_int;
use socket2::{Domain, Protocol, Socket, Type};
use std::ffi::CString;
use std::io::{self, Read};
use std::time::Duration;

/// The table with the sets of ports. It belongs to the family `bridge`.
pub const TABLE: &str = "cairn";

// Attributes of elements, from linux/netfilter/nf_tables.h.
const LIST_TABLE: c_int = 1;
const LIST_SET: c_int = 2;
const LIST_ELEMENTS: c_int = 3;
const LIST_ITEM: c_int = 1;
const ELEMENT_KEY: c_int = 1;
const ELEMENT_TIMEOUT: c_int = 4;
const DATA_VALUE: c_int = 1;
const RULE_TABLE: c_int = 1;

/// Length of the kernel's names of network devices, with a zero at the end.
const NAME_LEN: usize = libc::IFNAMSIZ;
/// Length of the header of a message.
const HEADER_LEN: usize = 16;
/// Length of an answer up to the error number, which follows the header.
const ANSWER_LEN: usize = HEADER_LEN + 4;

fn attribute(kind: c_int, content: &[u8]) -> Vec<u8> {
    let len = 4 + content.len();
    let mut bytes = [(len as u16).to_ne_bytes(), (kind as u16).to_ne_bytes()].concat();
    bytes.extend(content);
    bytes.resize(len.next_multiple_of(4), 0);
    bytes
}

fn nested(kind: c_int, content: &[u8]) -> Vec<u8> {
    attribute(kind | libc::NLA_F_NESTED, content)
}

fn message(kind: c_int, flags: c_int, content: &[u8]) -> Vec<u8> {
    let mut bytes = ((HEADER_LEN + content.len()) as u32).to_ne_bytes().to_vec();
    bytes.extend((kind as u16).to_ne_bytes());
    bytes.extend(((flags | libc::NLM_F_REQUEST) as u16).to_ne_bytes());
    // Number of the message, and its sender. Nobody needs them.
    bytes.extend([0; 8]);
    bytes.extend(content);
    bytes
}

fn open(protocol: c_int) -> io::Result<Socket> {
    let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(Protocol::from(protocol)))?;
    // The answers are there when the messages are sent.
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Sends messages, of which `count` are answered. The kernel has carried them out when this returns. Returns the
/// number of objects that it has listed.
fn send(mut socket: &Socket, messages: &[u8], count: usize) -> io::Result<usize> {
    let (mut buffer, mut answered, mut listed) = ([0; 8192], 0, 0);
    // After a failure, more answers may have been left.
    while socket.read(&mut buffer).is_ok() {}
    socket.send(messages)?;
    while answered < count {
        let len = socket.read(&mut buffer)?;
        let mut rest = &buffer[..len];
        while let Some((header, _)) = rest.split_first_chunk::<ANSWER_LEN>() {
            let [len, .., error] = header.as_chunks::<4>().0 else { break };
            let kind = c_int::from(u16::from_ne_bytes([header[4], header[5]]));
            match i32::from_ne_bytes(*error) {
                _ if !matches!(kind, libc::NLMSG_ERROR | libc::NLMSG_DONE) => listed += 1,
                0 => answered += 1,
                error => return Err(io::Error::from_raw_os_error(-error)),
            }
            let len = (u32::from_ne_bytes(*len) as usize).max(ANSWER_LEN);
            rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        }
    }
    Ok(listed)
}

fn header(family: c_int, subsystem: c_int) -> [u8; 4] {
    let [high, low] = (subsystem as u16).to_be_bytes();
    [family as u8, libc::NFNETLINK_V0 as u8, high, low]
}

fn text(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

/// A message about a port in a set, with more attributes of that element.
fn element(kind: c_int, flags: c_int, set: &str, port: &str, more: Vec<u8>) -> Vec<u8> {
    let mut name = port.as_bytes().to_vec();
    name.resize(NAME_LEN, 0);
    let key = nested(ELEMENT_KEY, &attribute(DATA_VALUE, &name));
    let content = [
        header(libc::NFPROTO_BRIDGE, 0).to_vec(),
        attribute(LIST_TABLE, &text(TABLE)),
        attribute(LIST_SET, &text(set)),
        nested(LIST_ELEMENTS, &nested(LIST_ITEM, &[key, more].concat())),
    ];
    message(libc::NFNL_SUBSYS_NFTABLES << 8 | kind, flags | libc::NLM_F_ACK, &content.concat())
}

/// A change of a set of ports.
pub enum Change<'a> {
    /// Adds a port for some time. An element that exists keeps its time.
    Add(&'a str, Duration),
    /// Removes a port, which must be there.
    Remove(&'a str),
}

/// A connection to nftables. Keep it: when one is closed, the kernel waits until all processors have forgotten what was
/// removed.
#[derive(Debug)]
pub struct Nftables(Socket);

impl Nftables {
    pub fn open() -> io::Result<Self> {
        open(libc::NETLINK_NETFILTER).map(Nftables)
    }

    /// Changes a set of ports: all changes take effect at once, or none.
    pub fn change(&self, set: &str, changes: &[Change<'_>]) -> io::Result<()> {
        let bound = |kind| message(kind, 0, &header(libc::AF_UNSPEC, libc::NFNL_SUBSYS_NFTABLES));
        let change = |change: &Change<'_>| {
            let (kind, flags, port, timeout) = match change {
                Change::Add(port, timeout) => {
                    let timeout_ms = (timeout.as_millis() as u64).to_be_bytes();
                    let timeout = attribute(ELEMENT_TIMEOUT, &timeout_ms);
                    (libc::NFT_MSG_NEWSETELEM, libc::NLM_F_CREATE, port, timeout)
                }
                Change::Remove(port) => (libc::NFT_MSG_DELSETELEM, 0, port, Vec::new()),
            };
            element(kind, flags, set, port, timeout)
        };
        let changed: Vec<u8> = changes.iter().flat_map(change).collect();
        let batch = [bound(libc::NFNL_MSG_BATCH_BEGIN), changed, bound(libc::NFNL_MSG_BATCH_END)].concat();
        send(&self.0, &batch, changes.len()).map(drop)
    }

    pub fn contains(&self, set: &str, port: &str) -> bool {
        send(&self.0, &element(libc::NFT_MSG_GETSETELEM, 0, set, port, Vec::new()), 1).is_ok()
    }

    /// Number of rules in [`TABLE`]; 0 if it does not exist.
    pub fn count_rules(&self) -> io::Result<usize> {
        let content = [header(libc::NFPROTO_BRIDGE, 0).to_vec(), attribute(RULE_TABLE, &text(TABLE))];
        let kind = libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETRULE;
        send(&self.0, &message(kind, libc::NLM_F_DUMP, &content.concat()), 1)
    }
}

/// Number of a network device.
pub fn index_of(device: &str) -> io::Result<i32> {
    let name = CString::new(device)?;
    // SAFETY: `name` is a string that ends with a zero, and lives until the call has returned.
    match unsafe { libc::if_nametoindex(name.as_ptr()) } {
        0 => Err(io::Error::last_os_error()),
        index => Ok(index as i32),
    }
}

/// Tells a bridge that this card is behind one of its ports, as if it had seen a frame from there.
pub fn learn(port: &str, Mac(mac): Mac) -> io::Result<()> {
    let mut neighbour = vec![libc::AF_BRIDGE as u8, 0, 0, 0];
    neighbour.extend(index_of(port)?.to_ne_bytes());
    neighbour.extend(libc::NUD_REACHABLE.to_ne_bytes());
    neighbour.extend([libc::NTF_MASTER, 0]);
    neighbour.extend(attribute(libc::NDA_LLADDR.into(), &mac));
    let flags = libc::NLM_F_CREATE | libc::NLM_F_REPLACE | libc::NLM_F_ACK;
    send(&open(libc::NETLINK_ROUTE)?, &message(libc::RTM_NEWNEIGH.into(), flags, &neighbour), 1).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Runs a shell command, and returns what it says.
    #[track_caller]
    fn shell(script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn the_kernel_understands() {
        // SAFETY: only this thread, and the programs that it starts, get another network.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "this test needs root");
        let nftables = Nftables::open().unwrap();
        let hour = Duration::from_secs(3600);
        let error = nftables.change("ports", &[Change::Add("cvm1n0", hour)]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        shell("nft add table bridge cairn; nft 'add set bridge cairn ports { type ifname; flags timeout; }'");
        let ports = || shell("nft list set bridge cairn ports");
        nftables.change("ports", &[Change::Add("cvm1n0", hour), Change::Add("cvm1n1", 2 * hour)]).unwrap();
        let both = ports();
        assert!(both.contains("\"cvm1n0\" timeout 1h ") && both.contains("\"cvm1n1\" timeout 2h "), "{both}");
        // The second change fails, and so does the first.
        nftables.change("ports", &[Change::Remove("cvm1n0"), Change::Remove("cvm2n0")]).unwrap_err();
        assert!(ports().contains("cvm1n0"));
        nftables.change("ports", &[Change::Remove("cvm1n0")]).unwrap();
        let left = ports();
        assert!(!left.contains("cvm1n0") && left.contains("cvm1n1"), "{left}");
        assert_eq!(["cvm1n0", "cvm1n1"].map(|port| nftables.contains("ports", port)), [false, true]);

        assert_eq!(nftables.count_rules().unwrap(), 0);
        for table in ["bridge cairn", "bridge other", "inet cairn"] {
            shell(&format!("nft 'table {table} {{ chain c {{ {} }}; }}'", "counter; ".repeat(200)));
        }
        assert_eq!(nftables.count_rules().unwrap(), 200);
        shell("nft flush ruleset");
        assert_eq!(nftables.count_rules().unwrap(), 0);

        shell(
            "ip link add br0 up type bridge; ip link add cvm1n0 type veth peer name far; ip link set far up
               ip link set cvm1n0 master br0 up",
        );
        learn("cvm1n0", Mac([0x52, 0x54, 0, 0x77, 0, 0x50])).unwrap();
        let known = shell("bridge fdb show dev cvm1n0");
        let entry = known.lines().find(|line| line.starts_with("52:54:00:77:00:50 master br0"));
        assert!(entry.is_some_and(|entry| !entry.contains("permanent")), "{known}");
        assert_eq!(learn("cvm2n0", Mac([2; 6])).unwrap_err().raw_os_error(), Some(libc::ENODEV));
    }
}
