//! The tests of the OSD. They are one program, because each program is compiled and linked by itself.

#[path = "core/crush.rs"]
mod crush;
#[path = "core/store.rs"]
mod store;

#[path = "catch_up.rs"]
mod catch_up;
#[path = "core/main.rs"]
mod core;
#[path = "daemon/main.rs"]
mod daemon;
#[path = "fuzz_smoke.rs"]
mod fuzz_smoke;
#[path = "golden.rs"]
mod golden;
#[path = "images/main.rs"]
mod images;
#[path = "messages.rs"]
mod messages;
