//! Unit tests of `node::gate`.

mod activation;
