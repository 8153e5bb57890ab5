//! The status of a region, which its active writer reports.

use std::fmt;

use quorate_backup::units::Period;
use serde::{Deserialize, Serialize};

use super::LostCommits;
use crate::restore::WallTime;

/// A region that is further behind degrades the cluster's status.
const LAG_MS_MAX: u64 = 30_000;

/// Commits have stopped, and are not only delayed, once a region's lag exceeds its bound by this.
const STALL_MS: u64 = 3000;

/// What a region does.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionRole {
    /// It accepts writes.
    Primary,
    /// It was the primary, and waits for its successor in a switchover.
    HandingOver,
    /// It was the primary, and saves its last state before it follows the one that replaced it.
    SteppingDown,
    /// It follows the primary, and can be promoted.
    Secondary,
    /// It has never had a complete copy.
    Seeding,
    /// It has received nothing yet.
    Empty,
}

/// The state of the replication to a secondary region.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// There is no session.
    #[default]
    Disconnected,
    /// It is copying pages that it lacks.
    Copying,
    /// It receives each write.
    Streaming,
}

/// Another region. Only the primary knows the state of the replication to it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct PeerReport {
    /// Its name.
    pub name: String,
    /// Where its writers are reached.
    pub addresses: Vec<String>,
    /// The most that a failover to it may lose.
    pub max_loss_seconds: Option<u32>,
    /// Whether that bound holds. It does not until the region has caught up.
    pub is_bounded: bool,
    /// The state of the replication.
    pub state: Option<PeerState>,
    /// The age of the oldest commit that it lacks, if that is known.
    pub lag_ms: Option<u64>,
    /// The pages that are left to copy.
    pub missing_pages: u64,
    /// The compressed bytes that the active writer has sent to it.
    pub sent_bytes: u64,
    /// Whether commits are waiting for it.
    pub blocks_commits: bool,
    /// Why it is disconnected.
    pub problem: Option<String>,
}

/// The output of `quorate region status`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RegionReport {
    /// The name of this region, once it has one.
    pub name: Option<String>,
    /// The volume of the database's first region.
    pub database: String,
    /// The epoch of the active writer.
    pub epoch: u64,
    /// The role of this region.
    pub role: RegionRole,
    /// The number of promotions so far.
    pub generation: u64,
    /// The primary region, as far as this one knows. In a switchover, that is the successor.
    pub primary: Option<String>,
    /// In a secondary region: whether it has a session with the primary.
    pub is_connected: bool,
    /// In a secondary region: a failover keeps all commits up to this time.
    pub last_commit: Option<WallTime>,
    /// The most that a failover to this region may lose.
    pub max_loss_seconds: Option<u32>,
    /// What keeps this region from its role.
    pub problem: Option<String>,
    /// Where the commits are that it has last lost in a failover.
    pub lost_commits: Option<LostCommits>,
    /// The other regions.
    pub regions: Vec<PeerReport>,
}

impl RegionReport {
    /// Returns the other region called `name`.
    #[must_use]
    pub fn peer(&self, name: &str) -> Option<&PeerReport> {
        self.regions.iter().find(|region| region.name == name)
    }

    /// Returns a region that keeps this one from committing.
    #[must_use]
    pub fn awaited(&self) -> Option<&PeerReport> {
        self.regions.iter().find(|peer| peer.stops_commits())
    }

    /// Returns why the regions keep this one from committing, if they do.
    #[must_use]
    pub fn outage(&self) -> Option<String> {
        Some(format!("commits wait for region `{}`", self.awaited()?.name))
    }

    /// Returns why the replication needs attention, if it does.
    #[must_use]
    pub fn degradation(&self) -> Option<String> {
        let of_peer = |peer: &PeerReport| match peer.state? {
            PeerState::Streaming if peer.blocks_commits && peer.max_loss_seconds > Some(0) => {
                Some(format!("region `{}` is at its bound on loss, and delays commits", peer.name))
            }
            PeerState::Streaming if !peer.is_behind() => None,
            PeerState::Streaming => Some(format!("region `{}` is behind", peer.name)),
            state @ (PeerState::Disconnected | PeerState::Copying) => {
                Some(format!("region `{}` is {state}", peer.name))
            }
        };
        match self.role {
            _ if self.problem.is_some() => self.problem.clone(),
            RegionRole::Primary => self.regions.iter().find_map(of_peer),
            RegionRole::Secondary if self.is_connected => None,
            RegionRole::Secondary => Some("the primary region is disconnected".into()),
            role @ (RegionRole::HandingOver
            | RegionRole::SteppingDown
            | RegionRole::Seeding
            | RegionRole::Empty) => Some(format!("this region is {role}")),
        }
    }
}

impl PeerReport {
    fn is_behind(&self) -> bool {
        self.lag_ms.is_some_and(|lag| lag > LAG_MS_MAX)
    }

    fn stops_commits(&self) -> bool {
        let limit = u64::from(self.max_loss_seconds.unwrap_or(0)) * 1000 + STALL_MS;
        let is_silent = self.lag_ms.is_some_and(|lag| lag > limit);
        self.blocks_commits && (is_silent || self.state != Some(PeerState::Streaming))
    }

    /// Describes its bound on loss.
    #[must_use]
    pub fn bound(&self) -> String {
        match self.max_loss_seconds.map(Period) {
            None => "none".into(),
            Some(bound) if self.is_bounded => bound.to_string(),
            Some(bound) => format!("{bound}, once caught up"),
        }
    }
}

impl fmt::Display for RegionRole {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Primary => "the primary region",
            Self::HandingOver => "handing over in a switchover",
            Self::SteppingDown => "stepping down after a failover",
            Self::Secondary => "a secondary region",
            Self::Seeding => "receiving its first copy",
            Self::Empty => "empty, and waiting for a primary region",
        })
    }
}

impl fmt::Display for PeerState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Disconnected => "disconnected",
            Self::Copying => "copying",
            Self::Streaming => "streaming",
        })
    }
}

impl fmt::Display for RegionReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(out, "`{name}` is {}", self.role)?,
            None => write!(out, "this cluster is {}", self.role)?,
        }
        match &self.primary {
            Some(primary) if self.role == RegionRole::HandingOver => write!(out, " to `{primary}`"),
            Some(primary) if self.role != RegionRole::Primary => {
                let link = if self.is_connected { "connected" } else { "disconnected" };
                write!(out, "; the primary region is `{primary}` ({link})")
            }
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connected_region_stops_commits_once_it_is_well_past_its_bound() {
        let peer = |bound, lag| PeerReport {
            max_loss_seconds: Some(bound),
            state: Some(PeerState::Streaming),
            lag_ms: Some(lag),
            blocks_commits: true,
            ..PeerReport::default()
        };
        assert!(!peer(0, 80).stops_commits() && !peer(60, 61_000).stops_commits());
        assert!(peer(2, 8000).stops_commits());
    }
}
