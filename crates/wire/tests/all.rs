//! The tests of frames and messages. They are one program, because each program is compiled and linked by itself.

#[path = "frame.rs"]
mod frame;
#[path = "golden.rs"]
mod golden;
#[path = "handshake.rs"]
mod handshake;
#[path = "levels.rs"]
mod levels;
