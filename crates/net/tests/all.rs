//! The tests of connections. They are one program, because each program is compiled and linked by itself.

mod common;

#[path = "processes.rs"]
mod processes;
#[path = "suite.rs"]
mod suite;
