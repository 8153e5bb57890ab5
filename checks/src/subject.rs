//! The state spaces that `quorate check` explores by name.

use quorate_models::configuration::{self, Configuration, Tier};
use quorate_models::global::{SCENARIOS, Scenario};

/// A configuration of one volume, or a scenario of a global database.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject {
    Volume(&'static Configuration),
    Global(&'static Scenario),
}

impl Subject {
    pub(crate) fn all() -> impl Iterator<Item = Self> + Clone {
        configuration::ALL.iter().map(Self::Volume).chain(SCENARIOS.iter().map(Self::Global))
    }

    pub(crate) fn quick() -> impl Iterator<Item = Self> {
        Self::all().filter(|subject| subject.summary().tier == Tier::Quick)
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::all().find(|subject| subject.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Volume(configuration) => configuration.name,
            Self::Global(scenario) => scenario.name,
        }
    }

    /// Returns the bounds that reports show. Those of a scenario are of its largest volume.
    pub(crate) fn summary(self) -> Configuration {
        match self {
            Self::Volume(configuration) => *configuration,
            Self::Global(scenario) => {
                let Scenario { name, purpose, tier, budget, .. } = *scenario;
                let largest = scenario.volumes().max_by_key(|it| (it.members(), it.epochs));
                let largest = largest.unwrap_or(&Configuration::EMPTY);
                Configuration { name, purpose, tier, writes: budget.writes, ..*largest }
            }
        }
    }
}
