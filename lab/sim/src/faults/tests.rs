#![allow(clippy::unwrap_used, clippy::panic)]

use quorate_runtime::testing::in_own_process;

use super::disk::Injection;
use super::player::Step;
use super::trials::Recorded;
use super::*;

/// How many states are tried between two changes of a disk: `quorate faults` tries more.
const STATES_MAX: usize = 8;

/// After any power loss or disk fault, the log must keep what it acknowledged and serve nothing
/// wrong. Every planned fault must also fire, or it tests nothing.
#[test]
fn nothing_acknowledged_is_lost_whatever_the_disk_does() {
    in_own_process("nothing_acknowledged_is_lost_whatever_the_disk_does", || {
        let findings = run(&Options { seed: 0, states_max: STATES_MAX, mutant: None });
        let findings = findings.unwrap_or_else(|failure| panic!("{failure}"));
        assert!(findings.missed.is_empty(), "these never happened: {:#?}", findings.missed);
        for kind in Kind::ALL {
            assert!(findings.faults.contains_key(&kind), "{kind:?} never happened");
        }
        assert!(findings.sites.len() > 70, "{:#?}", findings.sites);
        let Findings { crashes, flips, repaired, refused, .. } = findings;
        assert!(crashes > 1_500 && flips > 300, "{crashes} crashes, {flips} flips");
        assert!(repaired > 50 && refused > 5, "{repaired} repaired, {refused} refused");
    });
}

/// Checks that miss a seeded bug would miss a real one too.
#[test]
fn every_seeded_bug_is_detected() {
    in_own_process("every_seeded_bug_is_detected", || {
        for mutant in Mutant::ALL {
            let options = Options { seed: 0, states_max: STATES_MAX, mutant: Some(mutant) };
            let failure = run(&options).map(|_| ()).unwrap_err();
            eprintln!("{mutant:?}: {failure}");
        }
    });
}

fn append(length: usize) -> Step {
    Step::Append(vec![length])
}

/// Returns a scenario in which a log with a checkpoint is started twice.
fn started_twice() -> Vec<Step> {
    vec![
        Step::Open,
        Step::Obey,
        append(100),
        append(2000),
        append(300),
        append(5000),
        Step::Checkpoint,
        append(100),
        Step::Close,
        Step::Open,
        // Two frames: a log that can't begin with the first must not go on with the second.
        Step::Append(vec![200, 200]),
        append(200),
        append(200),
        Step::Close,
    ]
}

/// Plays `steps` without a fault.
fn played(steps: Vec<Step>) -> (Trials, Recorded) {
    let options = Options { seed: 1, states_max: 1, mutant: None };
    let (random, findings) = (fastrand::Rng::with_seed(1), Findings::default());
    let trials = Trials { options, random, steps, findings };
    let recorded = trials.record().unwrap();
    (trials, recorded)
}

/// A log that deadlocks on its own thread after a failed read blocks its node forever: the node
/// neither serves nor stops, and is never replaced.
#[test]
fn a_read_error_at_any_point_stops_the_log() {
    every_call_fails(started_twice(), Call::Read, Kind::ReadError);
}

/// A process that briefly has too many open files must not treat its current file as missing, and
/// replace it with an empty one.
#[test]
fn a_file_that_cannot_be_opened_is_never_recreated() {
    every_call_fails(started_twice(), Call::Open, Kind::OpenError);
}

/// A disk that is full when a log needs its next file must lose nothing. The frame that would
/// continue in that file is incomplete, even if only zeros are missing.
#[test]
fn a_full_disk_at_any_point_loses_nothing() {
    every_call_fails(started_twice(), Call::Create, Kind::NoSpace);
}

/// A log that was replaced after losing a file must keep its high-water mark at every later start.
#[test]
fn a_missing_file_is_detected_at_any_point() {
    let mut steps = vec![Step::Open, Step::Obey];
    steps.extend([5000, 5000, 5000, 200, 200].map(append));
    steps.extend([Step::Mark, Step::Close, Step::Open, append(200), Step::Close]);
    every_call_fails(steps, Call::Open, Kind::MissingFile);
}

/// The files of the page store share call sites, of which a scenario fails only one call.
#[test]
fn a_store_survives_every_fault_at_every_change() {
    let mut steps = started_twice();
    steps.extend([Step::Open, Step::Mend, Step::Checkpoint, append(100), Step::Close]);
    let (mut trials, recorded) = played(steps);
    let is_own = |site: &Site| site.file.ends_with("store_files.rs") && site.call.is_change();
    let mut fired = 0;
    for (site, count) in recorded.sites.into_iter().filter(|(site, _)| is_own(site)) {
        for kind in Kind::ALL.into_iter().filter(|kind| kind.concerns(site.call)) {
            for skipped in 0..count {
                let has_fired = trials.fail(Injection { kind, site, skipped });
                assert_eq!(has_fired, Ok(true), "{kind:?} at call {skipped} of {site}");
                fired += 1;
            }
        }
    }
    assert!(fired > 100, "{fired}");
}

fn every_call_fails(steps: Vec<Step>, call: Call, kind: Kind) {
    let (mut trials, recorded) = played(steps);
    let sites = recorded.sites.iter().filter(|(site, _)| site.call == call);
    for (site, count) in sites {
        for skipped in 0..*count {
            let failed = trials.fail(Injection { kind, site: *site, skipped });
            failed.unwrap_or_else(|flaw| panic!("call {skipped} of {site}: {flaw}"));
        }
    }
}
