//! Failure detector tests, in virtual time with packet loss and partitions.

mod benchmark;
mod failures;
mod joins;
mod simulator;
mod updates;
