//! A part of the fuzz target `host_tools`.

use super::bridges::{network::Network, plan};

/// Reads any bytes as the output of ip, and as a network configuration. That must end without a panic.
pub fn host_tools(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    super::netconf::edit_any(&text);
    for network in [&text, "[]"].into_iter().flat_map(|links| Network::parse(links, &text, &text)) {
        network.interfaces();
        network.routes("e0", "br0");
        let _ = (
            plan::create(&network, "br1", &plan::Bridge::on("e0")),
            plan::remove(&network, "br0", &plan::Bridge::on("p0")),
        );
    }
}

#[test]
fn mutants_of_real_output_are_read() {
    for seed in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data")).unwrap() {
        let seed = std::fs::read(seed.unwrap().path()).unwrap();
        for at in (0..seed.len()).step_by(1 + seed.len() / 100) {
            let mut mutant = seed.clone();
            mutant[at] ^= 1 << (at % 8);
            host_tools(&mutant);
            host_tools(&seed[..at]);
        }
    }
}
