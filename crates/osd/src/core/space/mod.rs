//! Free space in this store and in those of other OSDs.
//!
//! | behaviour | file |
//! |---|---|
//! | the space that a change may take | `amount` |
//! | the space that this store has left | `fullness` |
//! | the space that OSDs grant each other | `credit` |
//! | which writes start, and which wait | `admission` |

pub(super) mod admission;
pub(super) mod amount;
pub(super) mod credit;
pub(super) mod fullness;
