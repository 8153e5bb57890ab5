//! Runs the shipped [`Machine`](quorate_plane::machine::Machine) of every supervisor of a cluster.
//!
//! Processes, disks, links, the volume and the metadata register are abstract. A run injects faults
//! one at a time, during which both databases must become available again. It then interrupts an
//! operation, and at last injects several faults and operations at once. After each phase they
//! heal, and the cluster must return to its full strength.
#![expect(clippy::indexing_slicing, reason = "machines and positions are fixed for a run")]

use std::time::Duration;

use faults::Fault;
use operations::{Kind, STEPS};
use quorate_plane::Seeded;
use world::{DATABASES, Shape, TICK, World};

mod faults;
mod host;
mod operations;
mod oracle;
#[cfg(test)]
mod tests;
mod volume;
mod world;

pub use oracle::{Property, Violation};

/// How long a single fault may keep the database from its clients.
const OUTAGE_MAX: Duration = Duration::from_secs(45);

/// How many faults a run injects one at a time.
const SINGLE_FAULTS: usize = 2;

/// Runs the cluster and the faults that `seed` chooses. Returns its trace.
///
/// # Errors
/// The first property that is violated.
pub fn run(seed: u64, bug: Seeded) -> Result<Vec<String>, Violation> {
    let mut random = fastrand::Rng::with_seed(seed);
    let shapes = [Shape::LoneWriter, Shape::One, Shape::Three, Shape::Three, Shape::Five];
    let mut world = World::new(random.choice(shapes).unwrap_or(Shape::One), DATABASES.len(), bug);
    world.settle()?;
    for _ in 0..SINGLE_FAULTS {
        let fault = Fault::any(&mut random, &world);
        world.inject(fault);
        world.advance(OUTAGE_MAX)?;
        world.check_outcome(fault)?;
        world.heal(fault);
        world.settle()?;
    }
    let kind = random.choice(Kind::all(world.shape)).copied().unwrap_or(Kind::Stop);
    let database = random.usize(world.databases());
    let mut mishaps = Fault::mishaps(&world, kind, database, world.coordinator(database));
    random.shuffle(&mut mishaps);
    mishaps.truncate(random.usize(1..=2));
    let duration = Duration::from_millis(random.u64(0..30_000));
    interrupt(&mut world, Fault::Operate(kind, database), random.u32(..STEPS), &mishaps, duration)?;
    let mut active = Vec::new();
    for _ in 0..random.usize(2..10) {
        let fault = Fault::any(&mut random, &world);
        if !fault.must_be_alone() && !active.contains(&fault) {
            world.inject(fault);
            active.push(fault);
        }
        // Most timers are a few seconds long, and races need faults close together.
        let longest = random.choice([500, 5_000, 25_000]).unwrap_or_default();
        world.advance(Duration::from_millis(random.u64(0..longest)))?;
        active.extract_if(.., |_| random.u8(..4) == 0).for_each(|fault| world.heal(fault));
    }
    active.into_iter().for_each(|fault| world.heal(fault));
    world.settle()?;
    Ok(world.take_trace())
}

/// Injects the `mishaps` for this `duration`, after so many `steps` of an `operation`.
fn interrupt(
    world: &mut World,
    operation: Fault,
    steps: u32,
    mishaps: &[Fault],
    duration: Duration,
) -> Result<(), Violation> {
    world.inject(operation);
    world.advance(TICK * steps)?;
    mishaps.iter().for_each(|fault| world.inject(*fault));
    world.advance(duration)?;
    mishaps.iter().for_each(|fault| world.heal(*fault));
    world.settle()
}
