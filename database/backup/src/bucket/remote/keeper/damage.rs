//! Finds out which member is wrong when their responses differ.
//!
//! A copy knows by its fingerprint whether it has lost, regained or changed a file. Only damage
//! inside a layer or a part takes a comparison of their bytes.

use std::collections::BTreeMap;

use super::super::{Order, Query, Refusal, Reply, Response};
use super::{Keeper, Responses, in_parallel};

/// Returns an object that is damaged, or that not all `responses` have in the same version.
fn disputed(responses: &Responses) -> Option<&str> {
    let mut versions = BTreeMap::<&str, Vec<_>>::new();
    for (_, response) in responses {
        for object in &response.objects {
            if response.is_intact == Some(false) {
                return Some(&object.name);
            }
            let version = (object.bytes, response.checksum, response.digests.get(&object.name));
            versions.entry(&object.name).or_default().push(version);
        }
    }
    let is_agreed =
        |all: &[_]| all.len() == responses.len() && all.iter().all(|own| Some(own) == all.first());
    versions.into_iter().find(|(_, all)| !is_agreed(all)).map(|(name, _)| name)
}

/// Returns the right bytes among the `versions` of a whole object: those that match their stored
/// checksum, and otherwise those of most copies. Returns `None` if that leaves several, or none.
fn intact<'a>(versions: &[&'a Response]) -> Option<&'a [u8]> {
    let rank = |own: &Response| {
        let equals = versions.iter().filter(|other| other.bytes == own.bytes);
        (own.is_intact == Some(true), equals.count())
    };
    let candidates = versions.iter().filter(|own| own.is_intact != Some(false));
    let best = candidates.clone().max_by_key(|own| rank(own))?;
    let mut rivals = candidates.filter(|other| other.bytes != best.bytes);
    // An inherited file gets its checksum only when it is copied, with any damage that it has.
    rivals.all(|rival| rival.is_intact.is_none() && rank(rival) < rank(best)).then_some(&best.bytes)
}

impl Keeper {
    /// Returns whether the `responses` of all members agree. If not, it has removed or repaired
    /// one. The caller holds a turn.
    pub(super) fn reconcile(&self, responses: &Responses) -> Reply<bool> {
        let Some(name) = disputed(responses) else { return Ok(true) };
        if self.audit() {
            self.repair(name)?;
        }
        Ok(false)
    }

    /// Removes the members whose files have changed, and returns whether all have stayed. The
    /// caller holds a turn.
    pub(super) fn audit(&self) -> bool {
        let replies = in_parallel(self.members(), |machine, session| {
            self.order(machine, *session, Order::Audit, &[])
        });
        for (machine, session, reply) in &replies {
            reply.as_ref().err().iter().for_each(|cause| self.dismiss(machine, *session, cause));
        }
        replies.iter().all(|(.., reply)| reply.is_ok())
    }

    /// Gives each member the intact bytes of the object `name`.
    fn repair(&self, name: &str) -> Reply<()> {
        let replies = in_parallel(self.members(), |machine, session| {
            self.order(machine, *session, Order::Read(Query::whole(name)), &[])
        });
        let found = replies.iter().filter_map(|(.., reply)| reply.as_ref().ok());
        let versions = Vec::from_iter(found.filter(|response| !response.objects.is_empty()));
        let bytes = intact(&versions).ok_or_else(|| {
            Refusal::Failed(format!("its copies of {name} differ, and none is known to be intact"))
        })?;
        let is_right = |own: &Response| {
            own.checksum.is_some() && own.is_intact != Some(false) && own.bytes == bytes
        };
        for (machine, session, reply) in &replies {
            if reply.as_ref().is_ok_and(is_right) {
                continue;
            }
            tracing::warn!(machine, name, "repairing a damaged object of the backtrack history");
            if let Err(cause) = self.overwrite(machine, *session, name, Some(bytes)) {
                self.dismiss(machine, *session, &cause);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_checksum_decides_and_otherwise_the_majority() {
        let (good, bad, unknown) = (Some(true), Some(false), None);
        for (versions, expected) in [
            (&[("a", good), ("b", bad)][..], Some("a")),
            (&[("a", good), ("b", unknown), ("b", unknown)], Some("a")),
            (&[("a", unknown), ("b", bad), ("b", bad)], Some("a")),
            (&[("long", unknown), ("a", unknown), ("a", unknown)], Some("a")),
            (&[("a", unknown), ("b", unknown)], None),
            (&[("a", good), ("b", good), ("b", unknown)], None),
            (&[("a", bad), ("b", bad)], None),
        ] {
            let responses = Vec::from_iter(versions.iter().map(|&(bytes, is_intact)| Response {
                bytes: bytes.into(),
                is_intact,
                ..Response::default()
            }));
            assert_eq!(intact(&Vec::from_iter(&responses)), expected.map(str::as_bytes));
        }
    }
}
