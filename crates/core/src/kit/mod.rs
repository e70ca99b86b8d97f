//! The kit for tests of cores.
//!
//! | what | module |
//! |---|---|
//! | one core with its own virtual clock | `driver` |
//! | several cores: virtual time, and a network that loses, delays and reorders | `timeline`, `network` |
//! | the only source of random numbers | `rng` |
//! | which seeds a test runs | `seeds`; for hostile messages `storms` |
//! | texts that must stay as recorded | `golden` |
//! | layouts of stored and sent types | `schema` |

mod driver;
mod golden;
pub mod network;
pub mod rng;
mod schema;
pub mod seeds;
mod storms;
pub mod timeline;

pub use driver::Driver;
pub use golden::golden;
pub use rng::Rng;
pub use schema::Schema;
pub use storms::storms;
