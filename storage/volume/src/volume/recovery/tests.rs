#![allow(clippy::unwrap_used)]

use quorate_runtime::answer::answer;

use super::*;

#[test]
fn only_a_segment_that_catches_up_postpones_the_timeout() {
    let at = |second| Timestamp::new(Duration::from_secs(second));
    let segment = (PgId::new(0), Position::new(0).unwrap());
    let mut recovery = Recovery::new(InstanceId::new(1), at(60), at(0), answer().0);
    for (records, proposed, expected) in [(9, 61, 60), (9, 62, 60), (5, 63, 60), (6, 64, 64)] {
        recovery.observe(segment, records, at(proposed));
        assert_eq!(recovery.until, at(expected));
    }
    recovery.attempt(at(5), &[], false).unwrap();
    recovery.observe(segment, 100, at(65));
    assert_eq!(recovery.until, at(64), "another writer may have written between two attempts");
}
