//! Short run of the fuzz targets' bodies as part of the tests. `fuzz/` has the long runs.

#[path = "../../../fuzz/bodies/ceph_osd.rs"]
mod ceph_osd;
#[path = "../../../fuzz/bodies/object_clones.rs"]
mod object_clones;
#[path = "../../../fuzz/bodies/object_request.rs"]
mod object_request;
#[path = "../../../fuzz/bodies/shards.rs"]
mod shards;

use cairn_store::device::sim::SplitMix64;

/// Number of inputs, unless `CAIRN_RUNS` is set.
const ITERATIONS: u64 = 1_500;

#[test]
fn whatever_a_client_asks_is_carried_out_by_every_copy_or_refused() {
    let iterations = cairn_core::kit::seeds::runs(ITERATIONS);
    for seed in 0..iterations {
        let mut rng = SplitMix64::new(seed);
        let input: Vec<u8> = (0..8 + rng.below(120)).map(|_| rng.next_u64() as u8).collect();
        let result = std::panic::catch_unwind(|| object_request::carry_out(&input));
        assert!(result.is_ok(), "input {seed}: {input:02x?}");
    }
}

#[test]
fn changed_keys_and_bases_are_valid_or_refused() {
    let key = &include_bytes!("../../../fuzz/seeds/object_clones/key")[..];
    let bases = &include_bytes!("../../../fuzz/seeds/object_clones/bases")[..];
    cairn_wire::codec::decode::<Vec<cairn_pg::Base>>(bases).expect("the seed decodes");
    for seed in [key, bases] {
        for at in 0..seed.len() {
            object_clones::decode(&seed[..at]);
            for byte in [0, 1, 0x10, 0x20, 0x30, 0x40, 0xff] {
                object_clones::decode(&[&seed[..at], &[byte], &seed[at + 1..]].concat());
            }
        }
    }
}

#[test]
fn changed_requests_of_ceph_clients_are_answered() {
    let data = &include_bytes!("../../../fuzz/seeds/ceph_osd/data")[..];
    let keys = &include_bytes!("../../../fuzz/seeds/ceph_osd/keys")[..];
    let locks = &include_bytes!("../../../fuzz/seeds/ceph_osd/locks")[..];
    assert_eq!([data, keys, locks].map(ceph_osd::talk), [1, 2, 1], "the seeds reach the OSD");
    for seed in [data, keys, locks] {
        for at in 0..seed.len() {
            for byte in [0, 1, 0x12, 0xff] {
                ceph_osd::talk(&[&seed[..at], &[byte], &seed[at + 1..]].concat());
            }
        }
    }
}

#[test]
fn changed_coded_sectors_are_valid_or_refused() {
    let mut coded = cairn_coding::Coded::default();
    coded.take_over(None, &(3..20).collect());
    coded.clear(20_480..30_208);
    let seed = coded.encode();
    assert!(shards::decode(&seed));
    for at in 0..seed.len() {
        shards::decode(&seed[..at]);
        for byte in [0, 1, 0x10, 0xff] {
            shards::decode(&[&seed[..at], &[byte], &seed[at + 1..]].concat());
        }
    }
}
