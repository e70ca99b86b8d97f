//! Copies all devices of a VMA archive in one pass.

use super::state::checked_len;
use super::vma::{Run, Vma};
use super::{Disk, DiskSource, State};
use crate::OnProgress;
use anyhow::Context;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::mpsc::{Receiver, channel};

/// Each write in flight and each extent that is read ahead holds at most 3.7 MiB.
const WRITES_AT_A_TIME: usize = 8;
const EXTENTS_AHEAD: usize = 2;

/// The data of an extent, and the bytes of all devices that are then done. `None` is the end.
type Extent = anyhow::Result<Option<(Vec<Run>, u64)>>;

/// Calls `write` with a disk's key, an offset and data. Devices that are not among `disks` are only checked.
pub async fn copy<'a, F: Future<Output = anyhow::Result<()>>>(
    vma: Vma,
    disks: &'a [Disk],
    write: impl Fn(&'a str, u64, Bytes) -> F,
    on_progress: OnProgress<'_>,
) -> anyhow::Result<State> {
    let (mut keys, mut volumes) = (BTreeMap::new(), BTreeMap::new());
    for (id, device) in &vma.devices {
        let source = DiskSource::Member(device.name.clone());
        let Some(disk) = disks.iter().find(|disk| disk.source == source) else { continue };
        if disk.kind.is_state() {
            let len = checked_len(device.size).with_context(|| format!("cannot take {}", disk.key))?;
            volumes.insert(*id, (disk, vec![0; len]));
        } else {
            keys.insert(*id, disk.key.as_str());
        }
    }
    let size = vma.size();
    let mut extents = read_ahead(vma)?;
    let (mut waiting, mut writes, mut has_ended) = (VecDeque::new(), FuturesUnordered::new(), false);
    let mut outcome = Ok(());
    loop {
        while outcome.is_ok()
            && writes.len() < WRITES_AT_A_TIME
            && let Some(Run { device, offset, data }) = waiting.pop_front()
        {
            if let Some(key) = keys.get(&device) {
                writes.push(write(key, offset, data));
            } else if let Some((_, volume)) = volumes.get_mut(&device) {
                volume[offset as usize..][..data.len()].copy_from_slice(&data);
            }
        }
        // After an error, the writes in flight still end here: none may follow the removal of its image.
        tokio::select! {
            Some(written) = writes.next() => outcome = outcome.and(written),
            extent = extents.recv(), if outcome.is_ok() && waiting.is_empty() && !has_ended => {
                match extent.context("unpacking has failed").flatten() {
                    Ok(Some((runs, done))) => {
                        waiting.extend(runs);
                        on_progress("importing", done, size);
                    }
                    Ok(None) => has_ended = true,
                    Err(error) => outcome = Err(error),
                }
            }
            else => break,
        }
    }
    outcome?;
    let mut state = State::default();
    for (disk, volume) in volumes.values() {
        state.set(disk.kind, volume).with_context(|| format!("cannot take {}", disk.key))?;
    }
    Ok(state)
}

fn read_ahead(mut vma: Vma) -> std::io::Result<Receiver<Extent>> {
    let (sender, extents) = channel(EXTENTS_AHEAD);
    std::thread::Builder::new().name("import".into()).spawn(move || {
        loop {
            let extent = vma.next_extent().map(|runs| runs.map(|runs| (runs, vma.done())));
            let is_last = !matches!(extent, Ok(Some(_)));
            if sender.blocking_send(extent).is_err() || is_last {
                return;
            }
        }
    })?;
    Ok(extents)
}
