//! The bodies of the fuzz targets `host_tools` and `guest_agent`.

use crate::host::firewall::{Firewall, Ip};

/// Reads any bytes as the output of nft, iptables and QEMU. That must end without a panic.
pub fn host_tools(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    Firewall::from_nft(&text).drops("br0", Ip::V6, true);
    Firewall::from_iptables(&text, Ip::V4).drops("br0", Ip::V4, true);
    crate::host::probe::features(&text);
    if let Some(state @ [_, ..]) = crate::tpm::state::decode(bytes) {
        assert!(bytes.starts_with(&crate::tpm::state::encode(state)));
    }
    let mut log = Vec::new();
    crate::qemu::messages::relay(bytes, &mut log);
    assert_eq!(log, bytes);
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
    host_tools(b":FORWARD DROP\n-A FORWARD -j FORWARD\n");
}

/// Reads any bytes as an answer of a guest agent.
pub fn guest_agent(bytes: &[u8]) {
    use crate::guest::agent::channel;
    let (answer, cards) = (channel::decode(bytes), [cairn_mon_api::hardware::Mac([2; 6])]);
    assert!(channel::addresses(&answer["return"], &cards).len() <= cairn_mon_api::load::ADDRESSES_MAX);
    channel::traffic(&answer["return"], &cards);
}

#[test]
fn mutants_of_an_agents_answer_are_read() {
    let seed = include_bytes!("../../../fuzz/seeds/guest_agent/interfaces");
    for at in 0..seed.len() {
        let mut mutant = *seed;
        mutant[at] ^= 1 << (at % 8);
        guest_agent(&mutant);
    }
}
