//! Partial faults of the network between [`Host`]s. They hit both networks, and the sender notices nothing.

use super::hosts::Host;

/// What happens to packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    Cut,
    /// Those above 1,200 bytes are lost, as behind a port with a wrong MTU.
    DropsLarge,
    /// So many percent are lost.
    Loss(u8),
}

impl Host {
    #[track_caller]
    fn nft(&self, script: &str) {
        let output = self.program("nft").arg(script).output().unwrap();
        assert!(output.status.success(), "nft {script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Drops the arriving packets that match an expression of nftables.
    pub fn drop_packets(&self, which: &str) {
        self.filter(&format!("{which} drop"));
    }

    /// Answers other machines as if nothing listened on a port.
    pub fn reject_port(&self, port: &str) {
        self.filter(&format!("iif != lo tcp dport {port} reject with tcp reset"));
    }

    fn filter(&self, rule: &str) {
        self.nft(&format!(
            "table inet faults {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}"
        ));
    }

    /// Damages what arrives from another machine.
    pub fn damage_from(&self, other: &Host, damage: Damage) {
        let which = match damage {
            Damage::Cut => String::new(),
            Damage::DropsLarge => "meta length > 1200".to_owned(),
            Damage::Loss(percent) => format!("numgen random mod 100 < {percent}"),
        };
        self.drop_packets(&format!("ip saddr {{ {}, {} }} {which}", other.address, other.cluster_address));
    }

    /// Damages both directions of the paths to these machines.
    pub fn damage<'a>(&self, others: impl IntoIterator<Item = &'a Host>, damage: Damage) {
        for other in others.into_iter().filter(|other| other.name != self.name) {
            self.damage_from(other, damage);
            other.damage_from(self, damage);
        }
    }

    /// Stalls the connection from another machine that has carried most data, which is a data lane.
    pub fn stall_connection_from(&self, other: &Host) {
        let listed = self.program("ss").args(["-HOtin", "dst", &other.address]).output().unwrap().stdout;
        let socket = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let bytes: u64 =
                words.iter().find_map(|word| word.strip_prefix("bytes_received:"))?.parse().ok()?;
            let [own, theirs] = [3, 4].map(|at| words[at].rsplit(':').next().unwrap());
            Some((bytes, format!("tcp dport {own} tcp sport {theirs}")))
        };
        self.drop_packets(&String::from_utf8(listed).unwrap().lines().filter_map(socket).max().unwrap().1);
    }

    /// Lets all packets arrive again.
    pub fn repair_network(&self) {
        self.nft("table inet faults; delete table inet faults");
    }
}
