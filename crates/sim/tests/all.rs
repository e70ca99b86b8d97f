//! The tests of simulated clusters. They are one program, because each program is compiled and linked by itself.

#[path = "bad_sectors.rs"]
mod bad_sectors;
#[path = "canaries.rs"]
mod canaries;
#[path = "hard_disks.rs"]
mod hard_disks;
#[path = "report.rs"]
mod report;
#[path = "rooms.rs"]
mod rooms;
#[path = "scenarios.rs"]
mod scenarios;
#[path = "seeds.rs"]
mod seeds;
