//! A simulated cluster of monitors in one thread under virtual time. Clocks drift, the network loses,
//! duplicates, delays and reorders messages, disks lose unflushed writes, and checkers verify every step.

pub mod app;
pub mod check;
pub mod world;
