//! Exchanges the regions' records of which promotion has followed which.

use quorate_core::global::Role;
use quorate_core::id::RegionId;
use quorate_decisions::{SOUND, succession};
use quorate_spec::Result;
use quorate_spec::regions::RegionMember;
use quorate_spec::superseding::volume_of;

use super::Shared;
use super::survey::{Question, Standing};

/// Promotions of regions, which are named by their volumes.
pub(super) type Promotions = succession::Promotions<String>;

impl Shared {
    /// Returns the primary that this region is or follows, and its generation.
    fn promotion(&self) -> (String, u64) {
        match self.region.get().map(|region| region.status().role) {
            Some(Role::Secondary { source, .. }) => (volume_of(source.region), source.generation),
            Some(Role::Primary { generation } | Role::HandingOver { generation, .. }) => {
                (volume_of(self.id), generation)
            }
            Some(Role::Empty) | None => (volume_of(self.id), 0),
        }
    }

    /// Returns the promotion of this region's primary, and those that precede it.
    pub(super) fn promotions(&self) -> Promotions {
        let (primary, generation) = self.promotion();
        self.state().superseding.succession().earlier().clone().with(primary, generation)
    }

    /// Shows `region` which promotions this primary replaces, and returns its standing. Fails if it
    /// belongs to another founding.
    pub(super) fn introduce(&self, region: &RegionMember) -> Result<Standing> {
        let question =
            Question { primary: Some((self.id, self.promotions())), ..Question::default() };
        let standing = self.ask(region, &question)?;
        self.require_same_founding(region, &standing)?;
        Ok(standing)
    }

    /// Admits the next offer of `region` if its `promotions` include this region's primary.
    pub(super) fn note_introduction(&self, region: RegionId, promotions: &Promotions) {
        let (primary, generation) = self.promotion();
        let mut state = self.state();
        if promotions.includes(&primary, generation) {
            state.overruled = Some((region, generation));
        } else {
            state.superseding.update_succession(generation, |own| own.hear_of(SOUND, promotions));
        }
    }

    /// Records that `region`, which has this `standing`, does not follow this primary of
    /// `generation`.
    pub(super) fn note_rival(&self, generation: u64, region: RegionId, standing: &Standing) {
        // Its next promotion exceeds its generation.
        let heard = standing.promotions.clone().with(volume_of(region), standing.generation);
        self.state().superseding.update_succession(generation, |own| own.hear_of(SOUND, &heard));
        self.set_superseding(generation, region, true);
    }
}
