//! Exchanges the places of the primary and a read replica.
//!
//! A replica is promoted by starting the primary on its machine, with its working set. The replica
//! then drains, and continues on the machine of the old primary. It keeps its name, which
//! `synchronous_standby_names` may list, and it serves reads for as long as that machine is lost.

use crate::context::Context;
use crate::metadata::{Metadata, Replica};
use crate::replicas;

/// What a machine knows besides the metadata.
struct Observed<'a> {
    own: &'a str,
    /// The machine on which the primary accepts connections, unless this one is shutting down.
    primary: Option<&'a str>,
    /// Whether a machine is in the configuration, and is not optional.
    is_permanent: &'a dyn Fn(&str) -> bool,
    /// Whether it could start a replica now.
    is_usable: &'a dyn Fn(&str) -> bool,
    /// Whether a replica of this machine has no server.
    is_drained: &'a dyn Fn(&str) -> bool,
}

/// Takes the next step of an exchange, if this machine has one to take.
pub(crate) fn advance(context: &Context, metadata: &mut Metadata) {
    let own = &context.own.name;
    let is_leaving = context.published.report().is_leaving;
    let primary = context.last_writer().filter(|(state, _)| state.is_open && !is_leaving);
    let observed = Observed {
        own,
        primary: primary.map(|(_, machine)| machine),
        is_permanent: &|name| context.config.machine(name).is_ok() && !context.is_optional(name),
        is_usable: &|name| replicas::problem(context, name).is_none(),
        is_drained: &|name| context.board.reports().replica_servers(name).is_empty(),
    };
    step(metadata, &observed);
}

fn step(metadata: &mut Metadata, observed: &Observed<'_>) {
    let Observed { own, primary, is_permanent, is_usable, is_drained } = *observed;
    for replica in metadata.replicas.iter_mut().filter(|replica| replica.machine == own) {
        replica.destination.take_if(|machine| !is_usable(machine) || primary == Some(machine));
        if let Some(machine) = replica.destination.take_if(|_| is_drained(&replica.name)) {
            let home = replica.home.take().unwrap_or(own.into());
            replica.home = Some(home).filter(|home| *home != machine);
            replica.machine = machine;
        }
    }
    if primary != Some(own) || metadata.primary_machine.as_deref() == Some(own) {
        return;
    }
    let vacated =
        metadata.primary_machine.clone().filter(|it| is_permanent(it) && is_permanent(own));
    if vacated.as_deref().is_some_and(|machine| !is_usable(machine)) {
        return;
    }
    metadata.primary_machine = Some(own.into());
    let promoted = metadata.promoted.take();
    let Some(vacated) = vacated else { return };
    let is_on = |machine: &str, replica: &Replica| {
        !replica.is_draining
            && replica.destination.as_deref().unwrap_or(&replica.machine) == machine
    };
    let count = |machine| metadata.replicas.iter().filter(|it| is_on(machine, it)).count();
    let is_uneven = count(own) > count(&vacated);
    let is_named = |replica: &Replica| promoted.as_ref() == Some(&replica.name);
    let here = metadata.replicas.iter_mut().filter(|it| it.machine == own && is_on(own, it));
    let chosen = here.min_by_key(|replica| !is_named(replica));
    if let Some(replica) = chosen.filter(|replica| is_uneven || is_named(replica)) {
        replica.destination = Some(vacated);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cluster whose primary was on `a`, with a replica on each of these `machines`.
    fn cluster(machines: &str) -> Metadata {
        let replica = |(machine, number): (char, u32)| Replica {
            name: format!("reader{number}"),
            machine: machine.into(),
            ..Replica::default()
        };
        let mut metadata = Metadata::default();
        metadata.replicas = machines.chars().zip(1..).map(replica).collect();
        metadata.primary_machine = Some("a".into());
        metadata
    }

    /// Runs a step on the primary's machine. Returns each replica's machine and destination.
    fn run(metadata: &mut Metadata, own: &str, down: &str, is_drained: bool) -> String {
        let observed = Observed {
            own,
            primary: Some(own),
            is_permanent: &|name| name != "optional",
            is_usable: &|name| name != down,
            is_drained: &|_| is_drained,
        };
        step(metadata, &observed);
        let place = |it: &Replica| it.machine.clone() + it.destination.as_deref().unwrap_or("");
        Vec::from_iter(metadata.replicas.iter().map(place)).join(" ")
    }

    #[test]
    fn the_old_primary_returns_as_the_promoted_replica() {
        let mut metadata = cluster("bc");
        assert_eq!(run(&mut metadata, "b", "a", true), "b c", "it serves while `a` is lost");
        assert_eq!(run(&mut metadata, "b", "", false), "ba c");
        assert_eq!(run(&mut metadata, "b", "", false), "ba c", "it has sessions");
        assert_eq!(run(&mut metadata, "b", "", true), "a c");
        assert_eq!(metadata.replicas.first().map(Replica::home), Some("b"));
        run(&mut metadata, "a", "", true);
        run(&mut metadata, "a", "", true);
        assert_eq!(metadata, cluster("bc"));
    }

    #[test]
    fn a_replica_stays_if_the_primary_returns_while_it_drains() {
        let mut metadata = cluster("b");
        assert_eq!(run(&mut metadata, "b", "", false), "ba");
        run(&mut metadata, "a", "", false);
        let is_so = &|_: &str| true;
        let (is_permanent, is_usable, is_drained) = (is_so, is_so, is_so);
        step(
            &mut metadata,
            &Observed { own: "b", primary: Some("a"), is_permanent, is_usable, is_drained },
        );
        assert_eq!(metadata, cluster("b"));
    }

    #[test]
    fn a_replica_moves_only_if_it_was_named_or_that_spreads_the_load() {
        assert_eq!(run(&mut cluster("ab"), "b", "", false), "a b");
        assert_eq!(run(&mut cluster("abb"), "b", "", false), "a ba b");
        let mut named = cluster("aabb");
        named.promoted = Some("reader4".into());
        assert_eq!(run(&mut named, "b", "", false), "a a b ba");
        assert_eq!(run(&mut named, "b", "a", true), "a a b b", "its destination is lost");
        let mut temporary = cluster("b");
        temporary.primary_machine = Some("optional".into());
        assert_eq!(run(&mut temporary, "b", "", false), "b");
    }
}
