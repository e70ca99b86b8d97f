//! Tests of the target as an initiator sees it, and the simulation of failovers.

mod initiator;
mod login;
mod simulation;
mod target;
