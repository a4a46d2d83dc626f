//! Support code for the benchmarks: result output, and real gates for the C++ programs.

pub mod gate;
pub mod report;
