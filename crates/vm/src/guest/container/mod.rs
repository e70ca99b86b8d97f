//! The scripts and settings with which a container starts. Linux unpacks them over the initramfs of its kernel.

use crate::run_dir::Start;
use cairn_files::cpio::Cpio;
use cairn_mon_api::guest::Dynamic;
use cairn_mon_api::hardware::Net;

const SCRIPTS: [(&str, &str); 4] = [
    ("init", include_str!("init.sh")),
    ("cairn/setup", include_str!("setup.sh")),
    ("cairn/agent", include_str!("agent.sh")),
    ("cairn/dhcp", include_str!("dhcp.sh")),
];

fn lines(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    items.into_iter().map(|item| format!("{item}\n")).collect()
}

/// Settings are files of their own, so no shell interprets them.
pub fn archive(start: &Start) -> Vec<u8> {
    let init = start.hardware.guest.init.clone().unwrap_or_default();
    let mut archive = Cpio::default();
    SCRIPTS.iter().for_each(|(path, script)| archive.add(path, script.as_bytes()));
    let mut add = |name: &str, text: String| archive.add(&format!("cairn/{name}"), text.as_bytes());
    add("instance", format!("{:032x}\n", start.hardware.uuid));
    if start.hardware.cloud_init.is_in_service {
        add("in-service", String::new());
    }
    add("hostname", lines([&start.vm]));
    add("keys", lines(&init.ssh_keys));
    let search = (!init.search.is_empty() && !init.dns.is_empty())
        .then(|| format!("search {}", init.search.join(" ")));
    add("resolv.conf", lines(search.into_iter().chain(init.dns.iter().map(|ip| format!("nameserver {ip}")))));
    for Net { mac, .. } in &start.hardware.nets {
        add(&format!("{mac}.addresses"), lines(init.addresses_of(*mac)));
        add(&format!("{mac}.gateways"), lines(init.gateways_of(*mac)));
        add(&format!("{mac}.dynamic"), lines(init.dynamic_of(*mac).into_iter().map(Dynamic::name)));
    }
    archive.finish()
}
