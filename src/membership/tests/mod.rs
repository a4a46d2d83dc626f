//! Failure detector tests, in virtual time with packet loss and partitions.

mod arrivals;
mod claims;
mod failures;
mod figures;
mod rig;
