//! Configurations that are derived from a user's bounds.

use quorate_core::quorum::QuorumSet;
use quorate_core::rules::Selected;
use quorate_models::configuration::ALL;
use quorate_models::world::World;
use quorate_models::{Bound, Bounds, derive, resolve};
use stateright::Model;

/// A value that is accepted must not overrun the model's arrays, or invalidate a script.
#[test]
fn every_accepted_value_starts_a_model() {
    let choices =
        || Bound::ALL.iter().copied().flat_map(|bound| (0..=9).map(move |to| (bound, to)));
    for base in ALL {
        for (bound, value) in choices() {
            let Ok(derived) = derive(base, &Bounds::from([(bound, value)])) else { continue };
            assert_eq!(resolve(derived.name).map(|found| bound.of(found)), Some(value));
            let world = World::new(derived, Selected(None), 0);
            for state in world.init_states() {
                assert_eq!(world.verdict(&state), None, "{}", derived.name);
            }
        }
    }
}

#[test]
fn malformed_names_do_not_resolve() {
    for suffix in ["+", "+epochs", "+epochs=11", "+epochs=x", "+colour=1"] {
        assert!(resolve(&format!("zombie-e2r2{suffix}")).is_none(), "{suffix}");
    }
}

#[test]
fn unsafe_quorums_cannot_leave_the_model() -> serde_json::Result<()> {
    let quorums = resolve("zombie-e2r2+write-quorum=3").map(|derived| derived.quorums);
    assert!(serde_json::from_value::<Option<QuorumSet>>(serde_json::to_value(quorums)?).is_err());
    Ok(())
}
