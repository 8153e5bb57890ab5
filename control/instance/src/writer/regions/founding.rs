//! Keeps two foundings of a database apart.

use quorate_decisions::SOUND;
use quorate_decisions::offers::are_foreign;
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::RegionMember;
use quorate_spec::{Result, bail};

use super::Shared;
use super::survey::Standing;

impl Shared {
    /// Returns the founding, if this region knows it. Only the first region derives it, so the
    /// regions of one database never disagree.
    pub(super) fn founding(&self) -> Option<RegionFounding> {
        if self.founding.get().is_none() {
            let derived = || {
                let region = self.region.get().filter(|_| self.has_term())?;
                Some(RegionFounding::new(region.founder()?.get()))
            };
            let stored = RegionFounding::load(&self.setup.directory).ok()?;
            self.adopt_founding(stored.or_else(derived)?);
        }
        self.founding.get().cloned()
    }

    /// Takes `founding` as this region's, unless it has one.
    pub(super) fn adopt_founding(&self, founding: RegionFounding) {
        self.founding.get_or_init(|| {
            if let Err(error) = founding.store(&self.setup.directory) {
                tracing::warn!(%error, "cannot store the ID of the database");
            }
            founding
        });
    }

    pub(super) fn is_foreign(&self, other: &Standing) -> bool {
        are_foreign(SOUND, self.founding().as_ref(), other.founding.as_ref())
    }

    /// Fails if `region`, which has this `standing`, belongs to another founding.
    pub(super) fn require_same_founding(
        &self,
        region: &RegionMember,
        standing: &Standing,
    ) -> Result<()> {
        let mut is_foreign = self.is_foreign(standing);
        self.with_link(region.id(), |link| {
            if standing.is_answer() {
                link.is_foreign = is_foreign;
            }
            is_foreign = link.is_foreign;
        });
        if !is_foreign {
            return Ok(());
        }
        bail!(Refused, "it holds another database that has the same volume ID";
            "if a region was rebuilt without its data, fail over to one that has the data, and add \
            the rebuilt one as a new secondary region")
    }
}
