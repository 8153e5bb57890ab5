//! Finds the objects in which the members differ because a disk has damaged one, and repairs them.

use std::collections::BTreeMap;

use super::super::{Order, Query, Refusal, Reply, Response};
use super::{Keeper, Responses, in_parallel};

/// Returns an object of which two `responses` have other sizes or bytes.
pub(super) fn disputed(responses: &Responses) -> Option<String> {
    let mut seen = BTreeMap::new();
    responses.iter().find_map(|(_, response)| {
        let mut objects = response.objects.iter();
        let object = objects.find(|object| {
            let version = (object.bytes, response.checksum, response.digests.get(&object.name));
            *seen.entry(&object.name).or_insert(version) != version
        });
        object.map(|object| object.name.clone())
    })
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
    rivals.all(|rival| rank(rival) < rank(best)).then_some(&best.bytes)
}

impl Keeper {
    /// Gives each member the intact bytes of the object `name`. The caller holds a turn.
    pub(super) fn repair(&self, name: &str) -> Reply<()> {
        let replies = in_parallel(self.members(), |machine, session| {
            self.order(machine, *session, Order::Read(Query::whole(name)), &[])
        });
        let found = replies.iter().filter_map(|(.., reply)| reply.as_ref().ok());
        let versions = Vec::from_iter(found.filter(|response| !response.objects.is_empty()));
        let bytes = intact(&versions).ok_or_else(|| {
            Refusal::Failed(format!("its copies of {name} differ, and none is known to be intact"))
        })?;
        for (machine, session, reply) in &replies {
            if reply.as_ref().is_ok_and(|response| response.bytes == bytes) {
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
