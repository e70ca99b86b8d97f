//! Loads a vhost-user-blk socket as a guest's driver does: one queue, with interrupts. Prints the fields that
//! `benches/compare` also takes from `cairn bench image`.

use blkio::{Blkio, ReqFlags};
use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::mem::MaybeUninit;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: vhost-load SOCKET read|write|randread|randwrite|randrw BYTES DEPTH SECONDS";

struct Load {
    /// Share of writes, in percent.
    writes: u64,
    is_random: bool,
    block_len: usize,
    depth: usize,
    duration: Duration,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [socket, pattern, block_len, depth, seconds] = &arguments[..] else { return Err(USAGE.into()) };
    let writes = match pattern.as_str() {
        "read" | "randread" => 0,
        "randrw" => 30,
        "write" | "randwrite" => 100,
        _ => return Err(USAGE.into()),
    };
    let load = Load {
        writes,
        is_random: pattern.starts_with("rand"),
        block_len: block_len.parse::<NonZeroUsize>()?.get(),
        depth: depth.parse::<NonZeroUsize>()?.get(),
        duration: Duration::try_from_secs_f64(seconds.parse()?)?,
    };
    let (mut latencies, elapsed) = run(socket, &load)?;
    latencies.sort_unstable();
    let ops = latencies.len();
    let p99_us = latencies.get(ops * 99 / 100).ok_or("no request was sent")?.as_micros();
    let p999_us = latencies[ops * 999 / 1000].as_micros();
    let rate = ops as f64 / elapsed.as_secs_f64();
    println!(r#"{{"ops": {ops}, "ops_per_s": {rate}, "latency": {{"p99_us": {p99_us}, "p999_us": {p999_us}}}}}"#);
    Ok(())
}

/// Returns the latency of each request, and the time for all.
fn run(socket: &str, load: &Load) -> Result<(Vec<Duration>, Duration), Box<dyn Error>> {
    let &Load { block_len, depth, .. } = load;
    let mut disk = Blkio::new("virtio-blk-vhost-user")?;
    disk.set_str("path", socket)?;
    disk.connect()?;
    let blocks = disk.get_u64("capacity")? / block_len as u64;
    if blocks == 0 {
        return Err("the disk is smaller than a block".into());
    }
    let mut queue = disk.start()?.queues.pop().ok_or("the disk has no queue")?;
    let memory = disk.alloc_mem_region((block_len * depth).next_multiple_of(64 << 10))?;
    disk.map_mem_region(&memory)?;
    let random = RandomState::new();
    // SAFETY: the region is mapped and aligned to a page, and no request refers to it yet.
    let words = unsafe { std::slice::from_raw_parts_mut(memory.addr as *mut u64, memory.len / 8) };
    words.iter_mut().enumerate().for_each(|(at, word)| *word = random.hash_one(at));

    let mut completions: Vec<_> = std::iter::repeat_with(MaybeUninit::uninit).take(depth).collect();
    let mut idle: Vec<usize> = (0..depth).collect();
    let began = Instant::now();
    let (mut sent, mut sent_at, mut latencies) = (0, vec![began; depth], Vec::new());
    loop {
        while began.elapsed() < load.duration
            && let Some(slot) = idle.pop()
        {
            let block = if load.is_random { random.hash_one(sent) } else { sent } % blocks;
            let (offset, buffer) = (block * block_len as u64, (memory.addr + slot * block_len) as *mut u8);
            (sent, sent_at[slot]) = (sent + 1, Instant::now());
            match random.hash_one(!sent) % 100 < load.writes {
                true => queue.write(offset, buffer, block_len, slot, ReqFlags::empty()),
                false => queue.read(offset, buffer, block_len, slot, ReqFlags::empty()),
            }
        }
        if idle.len() == depth {
            return Ok((latencies, began.elapsed()));
        }
        let count = queue.do_io(&mut completions, 1, None, None)?;
        for completion in &completions[..count] {
            // SAFETY: `do_io` has filled these.
            let completion = unsafe { completion.assume_init_ref() };
            if completion.ret != 0 {
                return Err(std::io::Error::from_raw_os_error(-completion.ret).into());
            }
            latencies.push(sent_at[completion.user_data].elapsed());
            idle.push(completion.user_data);
        }
    }
}
