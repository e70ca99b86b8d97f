//! The tests of maps. They are one program, because each program is compiled and linked by itself.

#[path = "osd_map.rs"]
mod osd_map;
#[path = "shared_map.rs"]
mod shared_map;
