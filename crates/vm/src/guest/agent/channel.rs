//! The protocol of the QEMU guest agent. The guest may send anything, or nothing.

use cairn_ha::Line;
use cairn_mon_api::hardware::Mac;
use cairn_mon_api::load::ADDRESSES_MAX;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;

/// Bytes that are read for one command. That suffices for 500 interfaces.
const ANSWER_LEN_MAX: u64 = 256 << 10;
/// Lines that are skipped in search of an answer.
const STALE_LINES_MAX: usize = 256;
/// JSON never has this byte. It makes each side drop an unfinished message.
const DELIMITER: u8 = 0xff;

pub struct Channel<S> {
    stream: BufReader<S>,
    /// False after a command without an answer, which may still come.
    is_in_step: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Channel<S> {
    pub fn new(stream: S) -> Self {
        Channel { stream: BufReader::new(stream), is_in_step: false }
    }

    pub async fn call(&mut self, command: &str, patience: Duration) -> Result<Value, String> {
        let answer = timeout(patience, self.exchange(command)).await.ok().flatten();
        let mut answer = answer.ok_or_else(|| format!("the guest agent does not answer {command}"))?;
        answer.get_mut("return").map(Value::take).ok_or_else(|| {
            let why = Line::<200>::new(answer["error"]["desc"].as_str().unwrap_or_default());
            format!("the guest agent rejected {command}: {why}")
        })
    }

    async fn exchange(&mut self, command: &str) -> Option<Value> {
        let mut allowed = ANSWER_LEN_MAX;
        if !std::mem::take(&mut self.is_in_step) {
            self.synchronize(&mut allowed).await?;
        }
        self.stream.write_all(format!("{}\n", json!({"execute": command})).as_bytes()).await.ok()?;
        let answer = self.line(&mut allowed).await?;
        self.is_in_step = answer.get("return").is_some();
        Some(answer)
    }

    async fn synchronize(&mut self, allowed: &mut u64) -> Option<()> {
        let id = cairn_net::random_u64() >> 33;
        let request = json!({"execute": "guest-sync-delimited", "arguments": {"id": id}}).to_string();
        self.stream.write_all(&[&[DELIMITER], request.as_bytes(), b"\n"].concat()).await.ok()?;
        for _ in 0..STALE_LINES_MAX {
            if self.line(allowed).await?["return"] == id {
                return Some(());
            }
        }
        None
    }

    async fn line(&mut self, allowed: &mut u64) -> Option<Value> {
        let mut line = Vec::new();
        *allowed -= (&mut self.stream).take(*allowed).read_until(b'\n', &mut line).await.ok()? as u64;
        line.ends_with(b"\n").then(|| decode(&line))
    }
}

/// Null if it is not JSON.
pub fn decode(line: &[u8]) -> Value {
    serde_json::from_slice(line.rsplit(|byte| *byte == DELIMITER).next().unwrap_or_default())
        .unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn mac(interface: &Value) -> Option<Mac> {
    interface["hardware-address"].as_str()?.parse().ok()
}

/// Reads the answer to `guest-network-get-interfaces`. Addresses of `cards` come before those of the guest's own bridges.
pub fn addresses(interfaces: &Value, cards: &[Mac]) -> Vec<IpAddr> {
    let is_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let mut found = Vec::new();
    for interface in items(interfaces) {
        let rank = cards.iter().position(|card| Some(*card) == mac(interface)).unwrap_or(cards.len());
        let ips = items(&interface["ip-addresses"])
            .filter_map(|it| it["ip-address"].as_str()?.parse::<IpAddr>().ok());
        found.extend(
            ips.filter(|ip| !(ip.is_loopback() || ip.is_unspecified() || is_local(ip))).map(|ip| (rank, ip)),
        );
    }
    found.sort_by_key(|(rank, ip)| (*rank, ip.is_ipv6()));
    found.into_iter().map(|(_, ip)| ip).take(ADDRESSES_MAX).collect()
}

/// The bytes that these cards have received and sent, by the same answer.
pub fn traffic(interfaces: &Value, cards: &[Mac]) -> [u64; 2] {
    ["rx-bytes", "tx-bytes"].map(|name| {
        let own = cards.iter().filter_map(|card| items(interfaces).find(|it| mac(it) == Some(*card)));
        own.filter_map(|interface| interface["statistics"][name].as_u64()).fold(0, u64::saturating_add)
    })
}
