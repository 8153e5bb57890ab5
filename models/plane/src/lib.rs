//! Exhaustive models that run the code of `quorate-plane`. Each pins its state count, reaches its
//! witnesses, and fails with each of its seeded bugs. The crate has no supported API.
#![forbid(unsafe_code)]
#![allow(clippy::indexing_slicing, clippy::unwrap_used, reason = "a panic fails the check")]

mod attendance;
mod census;
mod cleanup;
mod custody;
mod cutover;
mod disk_history;
mod founding;
mod healing;
mod offers;
mod operation;
mod point_coverage;
mod reclaiming;
mod region_failover;
mod register;
mod replacement;
mod report;
mod sliding;
mod stall_guard;
mod standby;
mod supervision;
mod takeover;
mod tenure;
mod unattended;

/// Shared with `quorate-checks`. Not a stable interface.
#[doc(hidden)]
pub mod internal {
    pub use crate::report::{DetectedBug, PlaneReport};

    /// Explores a model.
    pub type Check = fn(&mut PlaneReport);

    /// All models, by name.
    pub const MODELS: [(&str, Check); 22] = [
        ("register", crate::register::check),
        ("supervision", crate::supervision::check),
        ("standby", crate::standby::check),
        ("healing", crate::healing::check),
        ("replacement", crate::replacement::check),
        ("operation", crate::operation::check),
        ("attendance", crate::attendance::check),
        ("region-failover", crate::region_failover::check),
        ("custody", crate::custody::check),
        ("takeover", crate::takeover::check),
        ("tenure", crate::tenure::check),
        ("unattended", crate::unattended::check),
        ("founding", crate::founding::check),
        ("census", crate::census::check),
        ("disk-history", crate::disk_history::check),
        ("offers", crate::offers::check),
        ("sliding", crate::sliding::check),
        ("reclaiming", crate::reclaiming::check),
        ("cleanup", crate::cleanup::check),
        ("cutover", crate::cutover::check),
        ("point-coverage", crate::point_coverage::check),
        ("stall-guard", crate::stall_guard::check),
    ];
}
