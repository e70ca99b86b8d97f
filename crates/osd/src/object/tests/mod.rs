//! Tests of the whole module: requests run through [`execute`](super::execute) and [`apply`](super::apply)
//! into a real store.

mod bounds;
mod classes;
mod formats;
pub(crate) mod harness;
mod images;
mod model;
mod operations;
mod rbd_clients;
mod snapshots;
