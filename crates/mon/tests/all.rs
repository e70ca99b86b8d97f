//! The tests of the monitors. They are one program, because each program is compiled and linked by itself.

mod harness;

#[path = "cluster/main.rs"]
mod cluster;
#[path = "golden.rs"]
mod golden;
#[path = "monitor.rs"]
mod monitor;
#[path = "services/main.rs"]
mod services;
#[path = "simulation.rs"]
mod simulation;
