//! The integration tests of this package, in one program.

mod bounds;
mod counterexample;
mod explorer;
mod fusing;
mod random;
mod tla;
