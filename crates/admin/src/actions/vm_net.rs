//! The network cards of a new VM on the command line.

use cairn_mon_api::hardware::{Forward, Link, Protocol};

/// One `--net`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CreateNet {
    None,
    Card(Link),
}

impl CreateNet {
    pub fn link(&self) -> Option<Link> {
        match self {
            CreateNet::None => None,
            CreateNet::Card(link) => Some(link.clone()),
        }
    }
}

/// Parses `bridge=br0`, `user`, `user,forward=tcp:2222:22` or `none`.
pub fn parse_net(text: &str) -> Result<CreateNet, String> {
    if text == "none" {
        return Ok(CreateNet::None);
    }
    if let Some(bridge) = text.strip_prefix("bridge=") {
        return Ok(CreateNet::Card(Link::Bridge(bridge.to_owned())));
    }
    let mut parts = text.split(',');
    if parts.next() != Some("user") {
        return Err("must be bridge=BRIDGE, user, user,forward=tcp:PORT:GUESTPORT or none".to_owned());
    }
    let forwards: Result<Vec<Forward>, String> = parts.map(parse_forward).collect();
    Ok(CreateNet::Card(Link::User { forwards: forwards? }))
}

fn parse_forward(text: &str) -> Result<Forward, String> {
    let forward = || {
        let [protocol, host, guest] =
            <[&str; 3]>::try_from(text.strip_prefix("forward=")?.split(':').collect::<Vec<_>>()).ok()?;
        let protocol = match protocol {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        Some(Forward { protocol, host_port: host.parse().ok()?, guest_port: guest.parse().ok()? })
    };
    forward().ok_or_else(|| format!("'{text}' must be like forward=tcp:2222:22"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_card_is_a_bridge_or_forwards_ports() {
        let card = |link| Ok(CreateNet::Card(link));
        assert_eq!(parse_net("bridge=br0"), card(Link::Bridge("br0".to_owned())));
        let forward = Forward { protocol: Protocol::Tcp, host_port: 2222, guest_port: 22 };
        assert_eq!(parse_net("user,forward=tcp:2222:22"), card(Link::User { forwards: vec![forward] }));
        assert_eq!(parse_net("user"), card(Link::User { forwards: vec![] }));
        assert_eq!(parse_net("none"), Ok(CreateNet::None));
        for bad in ["", "br0", "user,tcp:1:2", "user,forward=tcp:1", "user,forward=icmp:1:2"] {
            assert!(parse_net(bad).is_err(), "{bad}");
        }
    }
}
