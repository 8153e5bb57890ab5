//! One machine's share of a Quorate cluster.
#![forbid(unsafe_code)]
