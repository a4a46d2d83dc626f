//! The write gate: leases, clock faults, granters and concurrent writers.

mod clock_faults;
mod granter;
mod leases;
mod receiver;
mod revocation;
mod writers;
