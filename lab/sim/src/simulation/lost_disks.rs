//! Simulation tests of disks that return, with their data, after they were declared lost.

use std::time::Duration;

use quorate_wire::consistency::Consistency;

use super::steady::Steady;

const LOST: [usize; 3] = [0, 1, 2];
const SURVIVORS: [usize; 3] = [3, 4, 5];

/// Long enough for a writer to seal the nodes that run.
const SEAL_TIME: Duration = Duration::from_secs(2);

/// Each failed start on the returned disks raises their epoch. No such epoch may undo the rebuild.
#[test]
fn returned_disks_do_not_replace_the_survivors() {
    for failed_starts in 0..4 {
        let mut steady = Steady::start(failed_starts + 1);
        let write = steady.write(7, b"before");
        steady.wait(&write);
        steady.level();

        LOST.into_iter().for_each(|node| steady.power_off(node));
        let forcing = steady.force(&LOST);
        steady.switch_to_other();
        steady.wait(&forcing);
        let write = steady.write(7, b"after");
        steady.wait(&write);

        SURVIVORS.into_iter().for_each(|node| steady.power_off(node));
        LOST.into_iter().for_each(|node| steady.power_on(node));
        for _ in 0..failed_starts {
            let _opening = steady.begin_to_take_over();
            steady.run_for(SEAL_TIME);
            steady.kill_other();
        }
        let opening = steady.begin_to_take_over();
        steady.switch_to_other();
        steady.run_for(SEAL_TIME);
        SURVIVORS.into_iter().for_each(|node| steady.power_on(node));
        steady.wait(&opening);

        let read = steady.read(7, Consistency::Strict);
        assert_eq!(steady.wait(&read).bytes, b"after", "after {failed_starts} failed starts");
    }
}
