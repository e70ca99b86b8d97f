//! Ranges of bytes as pairs of offset and length.

/// Returns the parts of some ranges that are not in others. In both lists, ranges ascend and do not overlap.
pub fn subtract(ranges: &[(u64, u64)], others: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut left = Vec::new();
    let mut others = others.iter().peekable();
    for (offset, len) in ranges {
        let (mut at, end) = (*offset, offset + len);
        while at < end {
            while others.next_if(|(start, len)| start + len <= at).is_some() {}
            let (start, after) = others.peek().map_or((end, end), |(start, len)| (*start, start + len));
            if start > at {
                left.push((at, start.min(end) - at));
            }
            at = if start < end { after } else { end };
        }
    }
    left
}

/// The bytes that are in either list.
pub fn union(one: &[(u64, u64)], other: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut all = [one, other].concat();
    all.sort_unstable();
    all.dedup_by(|next, last| {
        let joins = next.0 <= last.0 + last.1;
        if joins {
            last.1 = last.1.max(next.0 + next.1 - last.0);
        }
        joins
    });
    all
}

/// The bytes that are in both lists.
pub fn intersect(one: &[(u64, u64)], other: &[(u64, u64)]) -> Vec<(u64, u64)> {
    subtract(one, &subtract(one, other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_in_no_other_range() {
        assert_eq!(subtract(&[(0, 10), (20, 10)], &[]), [(0, 10), (20, 10)]);
        assert_eq!(subtract(&[(0, 10), (20, 10)], &[(5, 20), (27, 1)]), [(0, 5), (25, 2), (28, 2)]);
        assert_eq!(subtract(&[(3, 4)], &[(0, 3), (3, 4), (7, 1)]), []);
        assert_eq!(subtract(&[], &[(0, 3)]), []);
        // Every pair of subsets of eight bytes.
        let ranges = |set: u8| -> Vec<(u64, u64)> {
            (0..8).filter(|bit| set & 1 << bit != 0).map(|bit| (bit, 1)).collect()
        };
        for (a, b) in (0..=255_u8).flat_map(|a| (0..=255_u8).map(move |b| (a, b))) {
            assert_eq!(subtract(&ranges(a), &ranges(b)), ranges(a & !b));
        }
    }
}
