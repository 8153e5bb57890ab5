//! Items that only Quorate's own crates share. They may change in any release.

pub mod deployment;
pub mod machines;

/// `quorate bench scale`.
pub mod scale {
    pub use crate::pg::scale::{ScaleFigure, ScaleOptions, run};
}
