//! Ceph clients append and read in bursts, under faults, overload, full disks and splits. They must see no error, and
//! the appends of each must be there once and in order.

use super::client::Client;
use super::wire::{Op, READ, WRITE};
use crate::core::world::{MS, POOL, World};
use cairn_core::kit::seeds;
use cairn_pg::Canary;
use cairn_types::{OsdFlag, OsdId, PgId};
use std::collections::BTreeMap;

const OBJECTS: usize = 6;
const ROUNDS: usize = 100;

enum Asked {
    Append(u32),
    /// So many appends of the client were answered before.
    Read(u32),
}

struct User {
    client: Client,
    asked: BTreeMap<u64, (usize, Asked)>,
    sent: [u32; OBJECTS],
    answered: [u32; OBJECTS],
}

impl User {
    fn ask(&mut self, world: &mut World, object: usize, reads: bool) {
        let (flags, op, asked) = if reads {
            (READ, Op::read(), Asked::Read(self.answered[object]))
        } else {
            self.sent[object] += 1;
            let record = (self.client.id as u32) << 24 | self.sent[object];
            // On a disk that is nearly full, a long append is refused and a short one behind it would fit.
            let mut data = vec![0; if world.rng.one_in(8) { 16 << 10 } else { 4 }];
            data[..4].copy_from_slice(&record.to_le_bytes());
            (WRITE, Op::append(&data), Asked::Append(self.sent[object]))
        };
        self.asked.insert(self.client.call(world, &format!("s{object}"), flags, vec![op]), (object, asked));
    }

    fn check_replies(&mut self) -> Result<(), String> {
        for (tid, reply) in std::mem::take(&mut self.client.replies) {
            match self.asked.remove(&tid).expect("one reply each") {
                _ if reply.code != 0 => return Err(format!("error {} for request {tid}", reply.code)),
                (object, Asked::Append(count)) => self.answered[object] = self.answered[object].max(count),
                (object, Asked::Read(least)) => {
                    self.check_data(&reply.data, least).map_err(|what| format!("{what} in s{object}"))?;
                }
            }
        }
        Ok(())
    }

    fn check_data(&self, data: &[u8], least: u32) -> Result<(), String> {
        let records = data.as_chunks().0.iter().map(|record| u32::from_le_bytes(*record));
        let mut count = 0;
        for number in
            records.filter(|record| u64::from(record >> 24) == self.client.id).map(|own| own << 8 >> 8)
        {
            count += 1;
            if number != count {
                let what = if number < count { "repeated" } else { "early" };
                return Err(format!("{what} append {number} of client {}", self.client.id));
            }
        }
        if count < least { Err(format!("lost append {least}")) } else { Ok(()) }
    }
}

fn run(world: &mut World, users: &mut [User], ms: u64) -> Result<(), String> {
    for _ in 0..ms {
        users.iter_mut().for_each(|user| user.client.step(world));
        world.run(MS);
    }
    users.iter_mut().try_for_each(User::check_replies)
}

fn finish(world: &mut World, users: &mut [User]) -> Result<(), String> {
    for _ in 0..600 {
        run(world, users, 100)?;
        if users.iter().all(|user| user.asked.is_empty()) {
            return Ok(());
        }
    }
    Err(format!("unanswered requests: {}", world.state()))
}

fn fault(world: &mut World, client: &mut Client) {
    let osd = OsdId(world.rng.below(world.nodes.len() as u64) as i32);
    let pg_num = world.map().pools[&POOL].pg_num;
    let draw = world.rng.below(1 << 16) as u32;
    match world.rng.below(32) {
        0 | 1 => world.kill(osd, draw as usize % 5),
        2 => world.mark_down(osd),
        3 => world.break_some_conn(),
        4 | 5 => client.disconnect(),
        6 => client.resend_all(),
        7 => client.is_deaf = true,
        8 => client.follow_maps(world, world.map().epoch),
        9 if pg_num < 20 => world.split(pg_num + 1 + draw % 6),
        10 => world.change(|map| map.pools.get_mut(&POOL).expect("a pool").pgp_num = pg_num),
        11 | 12 => {
            let count = world.nodes.len() as i32;
            let osds = (0..3).map(|at| OsdId((osd.0 + at) % count)).collect();
            world.change(|map| drop(map.upmap.insert(PgId { pool: POOL, seed: draw % pg_num }, osds)));
        }
        13 => world.change(|map| map.flags = map.flags.with(OsdFlag::Full, true)),
        14..=16 => world.fill(osd, (1 << 30) / 100 * 97 - u64::from(draw)),
        17..=26 => {
            client.is_deaf = false;
            heal(world);
        }
        _ => {}
    }
}

fn heal(world: &mut World) {
    for osd in world.nodes.keys().copied().collect::<Vec<_>>() {
        world.fill(osd, 0);
        if world.nodes[&osd].osd.is_none() {
            world.start(osd);
        }
    }
    if world.map().flags.has(OsdFlag::Full) {
        world.change(|map| map.flags = map.flags.with(OsdFlag::Full, false));
    }
}

fn storm(seed: u64, canary: Option<Canary>) -> Result<(), String> {
    let world = &mut World::new(seed, 3 + (seed % 2) as i32);
    world.is_recorded = false;
    Canary::set(canary);
    world.config.pg.log_min_entries = 8;
    world.config.full_told_ms = 30;
    if !seed.is_multiple_of(3) {
        (world.config.client_ops_max, world.config.pg.max_ops) = (48, 6);
    }
    world.start_all();
    for object in 0..OBJECTS {
        world.write(9, &format!("s{object}"), 0, &[0; 4]);
    }
    let user = |client| User { client, asked: BTreeMap::new(), sent: [0; OBJECTS], answered: [0; OBJECTS] };
    let users = &mut [1, 2, 3].map(|id| user(Client::new(world, id)));
    for _ in 0..ROUNDS {
        let (at, object) = (world.rng.below(3) as usize, world.rng.below(OBJECTS as u64) as usize);
        for _ in 0..world.rng.between(1, 12) {
            let reads = world.rng.one_in(5);
            users[at].ask(world, object, reads);
        }
        let (before, after) = (world.rng.below(8), world.rng.between(1, 200));
        run(world, users, before)?;
        fault(world, &mut users[at].client);
        run(world, users, after)?;
    }
    heal(world);
    users.iter_mut().for_each(|user| user.client.is_deaf = false);
    finish(world, users)?;
    for user in &mut *users {
        (0..OBJECTS).for_each(|object| user.ask(world, object, true));
    }
    finish(world, users)
}

#[test]
fn ceph_storms() {
    for seed in seeds::range(0..4) {
        println!("seed {seed}");
        assert_eq!(storm(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn canaries_are_found() {
    for (canary, findings) in [
        (Canary::PassOnTryAgain, &["error"][..]),
        (Canary::OvertakeRefusedWrite, &["early"]),
        (Canary::DequeueBehindRefused, &["early"]),
        (Canary::ApplyResendTwice, &["repeated"]),
        (Canary::ForgetTrimmedRequests, &["repeated"]),
        (Canary::DropInEachInterval, &["early", "unanswered"]),
    ] {
        let (seed, found) =
            (0..20).find_map(|seed| Some((seed, storm(seed, Some(canary)).err()?))).unwrap_or_default();
        println!("{canary:?}, seed {seed}: {found}");
        assert!(findings.iter().any(|finding| found.starts_with(finding)), "{canary:?}: {found:?}");
    }
}
