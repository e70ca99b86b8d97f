//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Opens what old releases have left, or says how. `docs/internals/format/levels.md` has the steps for each.
//!
//! | what | module |
//! |---|---|
//! | recognise a directory of release 8da68bb; read it; copy it into a new cluster | [`detect`]; [`reader`]; [`convert`] |
//! | refuse a reload beside daemons of 0.1.1 or 0.2.0 | [`running`] |

pub mod convert;
pub mod detect;
pub mod reader;
pub mod running;
