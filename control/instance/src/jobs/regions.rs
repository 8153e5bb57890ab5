//! The changes of a database's regions, and the active writer's replies.

use std::fmt;

use quorate_backup::units::Period;
use quorate_plane::region_failover::Failover;
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::RegionMember;
use quorate_spec::restore::WallTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};

/// What the active writer is asked to do.
#[derive(Debug, Deserialize, Serialize)]
pub enum RegionRequest {
    /// Changes nothing.
    Describe,
    /// Joins the regions of another database.
    Join(AddRegion),
    /// Adds a secondary region.
    Add(AddRegion),
    /// Changes a region's settings.
    Set(SetRegion),
    /// Removes the region of this name.
    Remove(String),
    /// Makes the region of this name the primary.
    HandOver(String),
    /// One attempt of a failover.
    Promote(Failover),
    /// Asks the primary region of this name to hand over.
    TakeOver(String),
}

/// The active writer's answer.
#[derive(Debug, Deserialize, Serialize)]
pub enum RegionReply {
    /// The request was carried out.
    Done(RegionFacts),
    /// Nothing has changed. The next epoch can take the request.
    ChangingRole,
}

/// What a region was when it took a request. A database with one region publishes no report.
#[derive(Debug, Deserialize, Serialize)]
pub struct RegionFacts {
    /// The volume of the database's first region.
    pub database: String,
    /// The number of promotions so far.
    pub generation: u64,
    /// The outcome of [`RegionRequest::Promote`].
    pub failover: Option<FailoverAttempt>,
    #[serde(default)]
    /// What identifies the global database.
    pub founding: Option<RegionFounding>,
}

/// The two regions that are to be connected, from their descriptions.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AddRegion {
    /// The primary region's database.
    pub database: String,
    /// Its generation.
    pub generation: u64,
    /// The primary region.
    pub primary: RegionMember,
    /// Its port.
    pub primary_port: u16,
    /// The new region.
    pub secondary: RegionMember,
    /// Its port.
    pub secondary_port: u16,
}

/// A change of a region's settings.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetRegion {
    /// The region.
    pub name: String,
    /// The most that a failover to it may lose, such as `5s`, or `off`.
    #[schemars(with = "Option<String>")]
    pub max_loss: Option<MaxLoss>,
    /// Where the other regions reach its writers, each as `HOST:PORT`.
    #[serde(default)]
    pub addresses: Vec<String>,
}

/// What the active writer has made of one attempt.
#[derive(Debug, Deserialize, Serialize)]
pub enum FailoverAttempt {
    /// This is the primary region, with all commits up to this time.
    Promoted(Option<WallTime>),
    /// The primary region of this name can hand over. Nothing has changed.
    Ready(String),
    /// It cannot yet, for this cause. Nothing has changed.
    Waiting(Failover, String),
}

/// A bound on loss, or none.
#[derive(Clone, Copy, Debug, DeserializeFromStr, SerializeDisplay)]
pub struct MaxLoss(pub Option<Period>);

impl std::str::FromStr for MaxLoss {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            off if off.eq_ignore_ascii_case("off") => Ok(Self(None)),
            "0" => Ok(Self(Some(Period(0)))),
            text => text.parse().map(|it| Self(Some(it))).map_err(|_| {
                format!(
                    "{text:?} is neither a duration in whole seconds, such as 0s or 5s, nor off"
                )
            }),
        }
    }
}

impl fmt::Display for MaxLoss {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(bound) => bound.fmt(out),
            None => out.write_str("off"),
        }
    }
}
