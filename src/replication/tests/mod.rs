//! Unit tests of `shards`.

mod balance;
