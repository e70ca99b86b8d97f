//! The tests of the replicated log. They are one program, because each program is compiled and linked by itself.

mod harness;
mod plan;

#[path = "canaries.rs"]
mod canaries;
#[path = "model.rs"]
mod model;
#[path = "scenarios.rs"]
mod scenarios;
#[path = "sim.rs"]
mod sim;
#[path = "slow.rs"]
mod slow;
