//! Exhaustive models that run the pure decisions outside the core. Each pins its state count,
//! reaches its witnesses, and fails with each of its seeded bugs. The crate has no supported API.
#![forbid(unsafe_code)]
#![allow(clippy::indexing_slicing, clippy::unwrap_used, reason = "a panic fails the check")]

mod attendance;
mod census;
mod cleanup;
mod custody;
mod cutover;
mod deferral;
mod disk_history;
mod founding;
mod handoff;
mod healing;
mod mirror;
mod offers;
mod operation;
mod point_coverage;
mod read_index;
mod reclaiming;
mod region_failover;
mod register;
mod replacement;
mod report;
mod rollout;
mod sliding;
mod stall_guard;
mod standby;
mod supervision;
mod takeover;
mod tenure;
mod unattended;

pub use report::{DetectedBug, PlaneReport};

/// Explores a model.
pub type Check = fn(&mut PlaneReport);

/// All models, by name.
pub const MODELS: [(&str, Check); 27] = [
    ("register", register::check),
    ("supervision", supervision::check),
    ("standby", standby::check),
    ("healing", healing::check),
    ("replacement", replacement::check),
    ("operation", operation::check),
    ("attendance", attendance::check),
    ("region-failover", region_failover::check),
    ("custody", custody::check),
    ("takeover", takeover::check),
    ("tenure", tenure::check),
    ("unattended", unattended::check),
    ("founding", founding::check),
    ("census", census::check),
    ("disk-history", disk_history::check),
    ("offers", offers::check),
    ("sliding", sliding::check),
    ("reclaiming", reclaiming::check),
    ("cleanup", cleanup::check),
    ("cutover", cutover::check),
    ("point-coverage", point_coverage::check),
    ("stall-guard", stall_guard::check),
    ("handoff", handoff::check),
    ("read-index", read_index::check),
    ("mirror", mirror::check),
    ("deferral", deferral::check),
    ("rollout", rollout::check),
];
