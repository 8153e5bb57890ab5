//! The `[compute]` table: the sizes of a cluster's servers, and the number of its replicas.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quorate_postgres::instance::{Capacity, SizeRange};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The most read replicas that a cluster scales to.
pub const REPLICAS_MAX: usize = 15;

/// A setting that can be unset.
pub trait Setting: FromStr<Err = String> + fmt::Display {
    /// The word that unsets it.
    const NONE: &'static str;
}

impl Setting for SizeRange {
    const NONE: &'static str = "auto";
}

impl Setting for CountRange {
    const NONE: &'static str = "off";
}

/// A value, or [`Setting::NONE`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Optional<T>(pub Option<T>);

impl<T> Optional<T> {
    const fn is_none(&self) -> bool {
        self.0.is_none()
    }
}

impl<T> Default for Optional<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Setting> FromStr for Optional<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_none = text.trim().eq_ignore_ascii_case(T::NONE);
        Ok(Self(if is_none { None } else { Some(text.parse()?) }))
    }
}

impl<T: Setting> fmt::Display for Optional<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(out),
            None => out.write_str(T::NONE),
        }
    }
}

impl<T: Setting> Serialize for Optional<T> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de, T: Setting> Deserialize<'de> for Optional<T> {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        crate::database_settings::text(value)?.parse().map_err(de::Error::custom)
    }
}

/// The number of read replicas between which a cluster scales.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CountRange {
    /// At least one, because the load of the replicas decides.
    pub min: usize,
    /// At least `min`.
    pub max: usize,
}

impl FromStr for CountRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (min, max) = text.split_once("..").or(text.split_once('-')).unwrap_or((text, text));
        let count = |it: &str| it.trim().parse().ok().filter(|it| (1..=REPLICAS_MAX).contains(it));
        let (min, max) = count(min).zip(count(max)).ok_or_else(|| {
            format!(
                "{text:?} is not `off` or a range of 1 to {REPLICAS_MAX} replicas, such as 1..4"
            )
        })?;
        if min > max {
            return Err(format!("the minimum of {min} replicas is above the maximum of {max}"));
        }
        Ok(Self { min, max })
    }
}

impl fmt::Display for CountRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}..{}", self.min, self.max)
    }
}

/// The sizes of a cluster's servers, and the number of its replicas.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ComputeSettings {
    /// The size of the primary. Without one, it has no limits.
    #[serde(skip_serializing_if = "Optional::is_none")]
    pub size: Optional<SizeRange>,
    /// The size of the read replicas, if it is not that of the primary.
    #[serde(skip_serializing_if = "Optional::is_none")]
    pub replica_size: Optional<SizeRange>,
    /// The number of replicas, if it follows their load.
    #[serde(skip_serializing_if = "Optional::is_none")]
    pub replica_count: Optional<CountRange>,
    /// The sizes of single replicas, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replica_sizes: BTreeMap<String, Optional<SizeRange>>,
}

impl ComputeSettings {
    /// Returns whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the size of the replica with this name, or that of the primary.
    #[must_use]
    pub fn size_of(&self, replica: Option<&str>) -> Option<SizeRange> {
        let own = |name| self.replica_sizes.get(name).and_then(|it| it.0).or(self.replica_size.0);
        replica.and_then(own).or(self.size.0)
    }

    /// Fails if the settings contradict each other.
    pub fn check(&self) -> Result<(), String> {
        let is_replica = |name: &&String| crate::direct::replica_offsets(name).is_some();
        if let Some(name) = self.replica_sizes.keys().find(|name| !is_replica(name)) {
            return Err(format!("{name:?} is not the name of a replica, such as reader1"));
        }
        if self.replica_count.0.is_some() && self.replica_size.0.or(self.size.0).is_none() {
            return Err("a replica count needs a size for the replicas, because their load is \
                        measured against it"
                .into());
        }
        Ok(())
    }

    /// Fails if a size exceeds the `capacity` of the machine that is called `name`. The primary's
    /// size is ignored for a machine that is not a writer.
    pub fn check_machine(
        &self,
        capacity: Capacity,
        name: &str,
        is_writer: bool,
    ) -> Result<(), String> {
        let common = [self.size.0.filter(|_| is_writer), self.replica_size.0.or(self.size.0)];
        let sizes = common.into_iter().chain(self.replica_sizes.values().map(|it| it.0));
        sizes.flatten().try_for_each(|size| size.check(capacity, name))
    }

    /// Fails if the settings cannot apply to a cluster that runs on this machine alone.
    pub fn check_locally(&self) -> Result<(), String> {
        self.check()?;
        self.check_machine(Capacity::of_machine(), "this machine", true)
    }
}

/// Replacements for [`ComputeSettings`]. A setting that is `None` is kept.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ComputeChanges {
    /// Replaces the primary's size.
    pub size: Option<Optional<SizeRange>>,
    /// Replaces the size of all replicas, including those that had their own.
    pub replica_size: Option<Optional<SizeRange>>,
    /// Replaces the number of replicas.
    pub replica_count: Option<Optional<CountRange>>,
    /// Replaces the sizes of these replicas.
    pub replica_sizes: BTreeMap<String, Optional<SizeRange>>,
}

impl ComputeChanges {
    /// Returns the `saved` settings with these changes.
    #[must_use]
    pub fn apply_to(&self, saved: &ComputeSettings) -> ComputeSettings {
        let mut replica_sizes = saved.replica_sizes.clone();
        replica_sizes.retain(|_, _| self.replica_size.is_none());
        replica_sizes.extend(self.replica_sizes.clone());
        replica_sizes.retain(|_, size| size.0.is_some());
        ComputeSettings {
            size: self.size.unwrap_or(saved.size),
            replica_size: self.replica_size.unwrap_or(saved.replica_size),
            replica_count: self.replica_count.unwrap_or(saved.replica_count),
            replica_sizes,
        }
    }
}
