//! The planners on a model of a cluster.

mod autoscale;
mod balancer;
mod cluster;
mod space;
mod speed;
