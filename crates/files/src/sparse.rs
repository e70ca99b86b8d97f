//! Sparse files in tar archives of the pax format, as GNU tar writes them in versions 0.0, 0.1 and 1.0. The
//! tar library would return their data without the holes, and under a wrong name.

use crate::spool::Spool;
use anyhow::{Context, ensure};
use std::fs::File;
use std::io::{BufRead, BufReader, Read};

const REGIONS_MAX: u64 = 1 << 20;
/// Longest number of a map, with its line end.
const LINE_LEN_MAX: u64 = 21;
const DAMAGED: &str = "the map of a sparse file is truncated or damaged";

pub struct Sparse {
    pub name: Vec<u8>,
    pub len: u64,
    /// Offset and length of each region of data, in turns. In version 1.0 they precede the data instead.
    map: Option<Vec<u64>>,
}

impl Sparse {
    pub fn of(entry: &mut tar::Entry<'_, impl Read>) -> anyhow::Result<Option<Sparse>> {
        let (mut name, mut len, mut map, mut is_sparse) =
            (entry.path_bytes().into_owned(), None, None, false);
        for pair in entry.pax_extensions()?.into_iter().flatten().flatten() {
            let Some(key) = pair.key_bytes().strip_prefix(b"GNU.sparse.") else { continue };
            let value = pair.value_bytes();
            is_sparse = true;
            match key {
                b"name" => name = value.to_vec(),
                b"size" | b"realsize" => len = Some(number(value)?),
                b"major" => ensure!(number(value)? <= 1, "a sparse file has an unknown version"),
                b"offset" | b"numbytes" | b"map" => {
                    for digits in value.split(|byte| *byte == b',') {
                        map.get_or_insert_with(Vec::new).push(number(digits)?);
                    }
                }
                _ => {}
            }
        }
        is_sparse.then(|| Ok(Sparse { name, len: len.context(DAMAGED)?, map })).transpose()
    }

    /// Saves the entry's content. Holes take no time: a `lastlog` can be a terabyte long.
    pub fn save(&self, content: &mut dyn Read, spool: &mut Spool) -> anyhow::Result<File> {
        let mut content = BufReader::new(content);
        let map = self.map.clone().map_or_else(|| read_map(&mut content), Ok)?;
        let (file, mut end) = (spool.create(self.len)?, 0);
        for &[offset, len] in map.as_chunks().0 {
            ensure!((end..=self.len).contains(&offset) && len <= self.len - offset, DAMAGED);
            end = offset + spool.save_at(&file, offset, &mut content.by_ref().take(len), Some(len))?;
        }
        ensure!(content.fill_buf()?.is_empty(), DAMAGED);
        Ok(file)
    }
}

fn read_map(content: &mut impl BufRead) -> anyhow::Result<Vec<u64>> {
    let mut len = 0;
    let mut next = || {
        let mut line = Vec::new();
        len += content.by_ref().take(LINE_LEN_MAX).read_until(b'\n', &mut line)?;
        number(line.strip_suffix(b"\n").context(DAMAGED)?)
    };
    let count = next()?;
    ensure!(count <= REGIONS_MAX, "a sparse file has more than {REGIONS_MAX} regions");
    let map = (0..2 * count).map(|_| next()).collect::<Result<_, _>>()?;
    content.read_exact(&mut [0; 512][..len.next_multiple_of(512) - len]).context(DAMAGED)?;
    Ok(map)
}

fn number(digits: &[u8]) -> anyhow::Result<u64> {
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).context(DAMAGED)
}
