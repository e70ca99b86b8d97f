//! Minimum vertex cover of the graph of faulty paths.

use std::collections::{BTreeMap, BTreeSet};

/// Edges that the search may look at before it turns greedy. One machine, one path and two rooms need far fewer.
const WORK_MAX: usize = 100_000;

/// Costs of a vertex, by falling importance.
pub(super) type Cost = [u64; 6];

/// Returns the cheapest of the smallest sets that contain an end of each edge.
pub(super) fn smallest<V: Ord + Copy>(edges: &[[V; 2]], cost: &impl Fn(V) -> Cost) -> BTreeSet<V> {
    let vertices: BTreeSet<V> = edges.iter().flatten().copied().collect();
    let costs: BTreeMap<V, Cost> = vertices.into_iter().map(|vertex| (vertex, cost(vertex))).collect();
    search(edges, &|vertex| costs[&vertex], &mut { WORK_MAX })
}

fn search<V: Ord + Copy>(edges: &[[V; 2]], cost: &impl Fn(V) -> Cost, work: &mut usize) -> BTreeSet<V> {
    let mut neighbours: BTreeMap<V, BTreeSet<V>> = BTreeMap::new();
    for &[a, b] in edges {
        neighbours.entry(a).or_default().insert(b);
        neighbours.entry(b).or_default().insert(a);
    }
    let busiest = neighbours
        .into_iter()
        .max_by_key(|(vertex, others)| (others.len(), std::cmp::Reverse(cost(*vertex))));
    let Some((vertex, others)) = busiest else { return BTreeSet::new() };
    *work = work.saturating_sub(edges.len());
    // A cover has a vertex or all of its neighbours.
    let choices = [Some(BTreeSet::from([vertex])), (*work > 0).then_some(others)];
    let covers = choices.into_iter().flatten().map(|mut cover| {
        let left: Vec<_> =
            edges.iter().filter(|edge| !edge.iter().any(|end| cover.contains(end))).copied().collect();
        cover.extend(search(&left, cost, work));
        cover
    });
    let add = |sum: Cost, cost: Cost| std::array::from_fn(|at| sum[at] + cost[at]);
    let total =
        |cover: &BTreeSet<V>| (cover.len(), cover.iter().copied().map(cost).fold(Cost::default(), add));
    covers.min_by_key(total).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn weight(vertex: u32) -> Cost {
        [0, 1 << (vertex % 32), 0, 0, 0, 0]
    }

    #[test]
    fn every_graph_of_five_machines_gets_its_best_cover() {
        let pairs: Vec<[u32; 2]> = (0..5).flat_map(|a| (0..a).map(move |b| [a, b])).collect();
        for graph in 0..1u32 << pairs.len() {
            let edges: Vec<_> =
                (0..pairs.len()).filter(|at| graph >> at & 1 == 1).map(|at| pairs[at]).collect();
            let covers = (0..32u32).filter(|set| edges.iter().all(|[a, b]| (set >> a | set >> b) & 1 == 1));
            let found = smallest(&edges, &weight).iter().map(|vertex| 1 << vertex).sum();
            assert_eq!(Some(found), covers.min_by_key(|set| (set.count_ones(), *set)), "{edges:?}");
        }
    }

    #[test]
    fn the_smaller_of_two_rooms_goes_and_no_graph_takes_long() {
        let rooms: Vec<_> = (0..30).flat_map(|a| (30..61).map(move |b| [a, b])).collect();
        assert_eq!(smallest(&rooms, &weight), (0..30).collect());
        let pairs: Vec<_> = (0..60).map(|at| [2 * at, 2 * at + 1]).collect();
        assert_eq!(smallest(&pairs, &weight), (0..60).map(|at| 2 * at).collect());
    }
}
