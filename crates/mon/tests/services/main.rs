//! Tests of the cluster services: requests and their results.

mod cluster;
mod config;
mod crush;
mod failure;
mod format;
mod health;
mod history;
mod large;
mod members;
mod osd;
mod paths;
mod pg;
mod placement;
mod pool;
mod property;
mod quarantine;
mod rebuild;
mod references;
mod rooms;
mod sessions;
mod shards;
mod stop;
mod support;
mod tenants;
mod watch;
