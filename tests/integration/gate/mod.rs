//! The write gate: leases, clock faults, granters and the inline C functions.

mod clock_faults;
mod granter;
mod inline_header;
mod leases;
mod native;
mod revocation;
mod writers;
