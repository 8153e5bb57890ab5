//! The admin API of a Quorate cluster: its types, server and client.
#![forbid(unsafe_code)]
