//! A route, as `ip -j route` prints it. Without I/O.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Fields that `ip route add` accepts, with its words for them.
const ARGUMENTS: [(&str, &str); 9] = [
    ("from", "from"),
    ("tos", "tos"),
    ("table", "table"),
    ("protocol", "proto"),
    ("scope", "scope"),
    ("prefsrc", "src"),
    ("metric", "metric"),
    ("expires", "expires"),
    ("pref", "pref"),
];
/// The same for metrics. Others are printed in another unit than they are read.
const METRICS: [&str; 9] =
    ["mtu", "advmss", "hoplimit", "initcwnd", "initrwnd", "window", "cwnd", "ssthresh", "quickack"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Route {
    #[serde(rename = "type")]
    kind: Option<String>,
    dst: String,
    pub dev: Option<String>,
    gateway: Option<IpAddr>,
    /// A gateway of the other IP version.
    via: Option<Via>,
    flags: Vec<String>,
    metrics: Vec<BTreeMap<String, Value>>,
    nexthops: Vec<Route>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Debug, Deserialize)]
struct Via {
    family: String,
    host: IpAddr,
}

impl Route {
    /// The routes of a listing that the kernel does not derive from addresses. `all` is the prefix that `default` stands for.
    pub fn parse(listing: &str, all: &str) -> serde_json::Result<Vec<Route>> {
        // Without IPv6, `ip -6` prints nothing.
        let mut routes: Vec<Route> =
            if listing.trim().is_empty() { Vec::new() } else { serde_json::from_str(listing)? };
        routes.retain(|route| route.others.get("protocol").is_none_or(|protocol| protocol != "kernel"));
        // In a batch, only an address tells the family.
        routes
            .iter_mut()
            .filter(|route| route.dst == "default")
            .for_each(|route| all.clone_into(&mut route.dst));
        Ok(routes)
    }

    pub fn next_hop(&self) -> Option<IpAddr> {
        self.gateway.or(self.via.as_ref().map(|via| via.host))
    }

    pub fn is_default(&self) -> bool {
        self.dst.ends_with("/0") && !self.others.contains_key("table")
    }

    /// Its destination, if `ip route add` has made it. `ip` prints no protocol for these.
    pub fn manual_destination(&self) -> Option<&str> {
        (!self.is_default() && !self.others.contains_key("protocol")).then_some(&self.dst)
    }

    pub fn uses(&self, link: &str) -> bool {
        self.dev.as_deref() == Some(link) || self.nexthops.iter().any(|hop| hop.uses(link))
    }

    /// Whether [`Route::through`] says all of it.
    pub fn is_plain(&self) -> bool {
        self.nexthops.is_empty()
            && self.others.keys().all(|key| ARGUMENTS.iter().any(|(known, _)| key == known))
            && self.metrics.iter().flatten().all(|(key, _)| METRICS.contains(&key.as_str()))
    }

    /// The arguments of `ip route` for the same route through a link.
    pub fn through(&self, link: &str) -> String {
        let pair = |key: &str, value: &Value| {
            format!("{key} {}", value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        };
        let mut words: Vec<String> = self.kind.iter().chain([&self.dst]).cloned().collect();
        words.extend(self.gateway.map(|gateway| format!("via {gateway}")));
        words.extend(self.via.as_ref().map(|Via { family, host }| format!("via {family} {host}")));
        words.push(format!("dev {link}"));
        words.extend(ARGUMENTS.iter().filter_map(|(key, word)| Some(pair(word, self.others.get(*key)?))));
        words.extend(self.metrics.iter().flatten().map(|(key, value)| pair(key, value)));
        words.extend(self.flags.iter().filter(|flag| *flag == "onlink").cloned());
        words.join(" ")
    }
}
