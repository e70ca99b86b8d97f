//! Construction of the five kinds of buckets, with the data that each needs besides its items.

use crate::binary::tree_nodes;
use crate::{Algorithm, Bucket, BucketData};
use std::cmp::Ordering;

/// The sum of a bucket's weights does not fit into 16.16 fixed point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WeightOverflow;

/// Creates a bucket from items and their weights. As in Ceph, a uniform bucket uses the first weight for all
/// items.
pub fn make_bucket(
    id: i32,
    kind: u16,
    algorithm: Algorithm,
    items: &[i32],
    weights: &[u32],
    straw_calc_version: u8,
) -> Result<Bucket, WeightOverflow> {
    let item_weights = weights.to_vec();
    let mut weight = 0_u32;
    let mut sum_weights = Vec::with_capacity(weights.len());
    for item_weight in weights {
        weight = weight.checked_add(*item_weight).ok_or(WeightOverflow)?;
        sum_weights.push(weight);
    }
    let data = match algorithm {
        Algorithm::Uniform => BucketData::Uniform { item_weight: weights.first().copied().unwrap_or(0) },
        Algorithm::List => BucketData::List { item_weights, sum_weights },
        Algorithm::Tree => BucketData::Tree { node_weights: tree_weights(weights) },
        Algorithm::Straw => BucketData::Straw { straws: straws(weights, straw_calc_version), item_weights },
        Algorithm::Straw2 => BucketData::Straw2 { item_weights },
    };
    Ok(Bucket { id, kind, algorithm, hash: 0, weight, items: items.to_vec(), data })
}

impl Bucket {
    /// Weight of the item at a position, without choose-args; 0 if there is no such item.
    pub fn item_weight(&self, position: usize) -> u32 {
        if position >= self.items.len() {
            return 0;
        }
        let weight = match &self.data {
            BucketData::Uniform { item_weight } => Some(item_weight),
            BucketData::List { item_weights, .. }
            | BucketData::Straw { item_weights, .. }
            | BucketData::Straw2 { item_weights } => item_weights.get(position),
            BucketData::Tree { node_weights } => node_weights.get(2 * position + 1),
        };
        weight.copied().unwrap_or(0)
    }

    /// Weights of all items, in order.
    pub fn item_weights(&self) -> Vec<u32> {
        (0..self.items.len()).map(|position| self.item_weight(position)).collect()
    }
}

/// Weights of a tree's nodes. The leaves are at odd positions, and each inner node is the sum of the two
/// below it. The number of trailing zeros of a node's position is its height.
fn tree_weights(weights: &[u32]) -> Vec<u32> {
    let mut nodes = vec![0_u32; tree_nodes(weights.len())];
    let root = nodes.len() / 2;
    for (position, &weight) in weights.iter().enumerate() {
        let mut node = 2 * position + 1;
        nodes[node] += weight;
        while node != root {
            let half = 1 << node.trailing_zeros();
            let is_right = node & (half << 1) != 0;
            node = if is_right { node - half } else { node + half };
            nodes[node] += weight;
        }
    }
    nodes
}

/// Lengths of the straws. The lightest item has length 1. Heavier items have straws of such a length that,
/// after multiplication by a hash, their chance to be the longest equals their share of the weight. This is
/// only nearly exact, which is the reason for straw2.
///
/// The result is part of the map, so this computes with doubles in the same steps as Ceph's
/// `crush_calc_straw`. Version 0 counts the remaining items wrongly if weights repeat or are 0. It is kept
/// for existing maps.
fn straws(weights: &[u32], version: u8) -> Vec<u32> {
    let mut order: Vec<usize> = (0..weights.len()).collect();
    // The sort is stable: items of the same weight keep their order.
    order.sort_by_key(|&index| weights[index]);
    let mut straws = vec![0; weights.len()];
    let mut remaining = weights.len() as u32;
    let (mut straw, mut below, mut last_weight) = (1.0_f64, 0.0_f64, 0.0_f64);
    for (rank, &index) in order.iter().enumerate() {
        let weight = weights[index];
        if weight == 0 {
            if version > 0 {
                remaining -= 1;
            }
            continue;
        }
        straws[index] = fixed_point(straw);
        let heavier = &order[rank + 1..];
        let Some(&next_index) = heavier.first() else { break };
        let next = weights[next_index];
        if version == 0 && next.cmp(&weight) == Ordering::Equal {
            continue;
        }
        below += (f64::from(weight) - last_weight) * f64::from(remaining);
        remaining -= match version {
            0 => heavier.iter().take_while(|&&index| weights[index] == next).count() as u32,
            _ => 1,
        };
        // A 32-bit product, which may wrap.
        let above = f64::from(remaining.wrapping_mul(next - weight));
        straw *= (1.0 / (below / (below + above))).powf(1.0 / f64::from(remaining));
        last_weight = f64::from(weight);
    }
    straws
}

/// Converts to 16.16 fixed point as C on x86-64 does: by way of 64 bits, with 0 for values that do not fit.
fn fixed_point(value: f64) -> u32 {
    let scaled = value * 65536.0;
    if scaled < i64::MAX as f64 { scaled as i64 as u32 } else { 0 }
}
