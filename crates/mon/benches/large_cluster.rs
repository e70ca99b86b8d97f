//! Measures the leader's work for 256 simultaneous requests during a large failure.

// `criterion_group!` generates a public function without documentation.

#[path = "../tests/fixture/large.rs"]
mod fixture;

use cairn_core::Steady;
use cairn_mon::monitor::{Entry, encode_entry};
use cairn_mon::service::watch::Watch;
use cairn_mon::service::{ClusterState, Draft};
use cairn_mon_api::Request;
use criterion::{BatchSize, BenchmarkId, Criterion, criterion_group, criterion_main};

/// Drafts the requests, encodes and applies the entry, and updates the leader's data.
fn carry_out(state: &mut ClusterState, watch: &mut Watch, requests: &[Request]) {
    let mut draft = Draft::new(state, fixture::NOW);
    for request in requests {
        draft.run(request).expect("it is accepted");
    }
    let transaction = draft.finish().expect("a change");
    encode_entry(&Entry { transaction: transaction.clone(), answers: Vec::new() }).expect("it fits");
    state.apply(&transaction).expect("it applies");
    watch.observe(state, Steady(1_000));
}

fn failure(c: &mut Criterion) {
    let mut group = c.benchmark_group("256 requests");
    group.sample_size(20);
    for (osds, groups) in [(1_000, 10_000), (10_000, 100_000)] {
        let state = fixture::cluster(osds, groups);
        let requests = fixture::requests(&state, 256);
        let watch = Watch::new(&state, Steady(0));
        let id = BenchmarkId::from_parameter(format!("{osds} OSDs, {groups} groups"));
        group.bench_function(id, |bencher| {
            bencher.iter_batched_ref(
                || (state.clone(), watch.clone()),
                |(state, watch)| carry_out(state, watch, &requests),
                BatchSize::LargeInput,
            );
        });
    }
    group.finish();
}

criterion_group!(benches, failure);
criterion_main!(benches);
