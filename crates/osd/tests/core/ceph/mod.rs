//! Clients of the Ceph protocol.

mod client;
mod operations;
mod storm;
mod waiting;
mod watches;
mod wire;

use super::world::World;
use client::Client;

/// A cluster with the object `a`, and a client.
fn started() -> (World, Client) {
    let mut world = World::started(1, 3);
    world.write(9, "a", 0, b"0");
    let client = Client::new(&world, 1);
    (world, client)
}
