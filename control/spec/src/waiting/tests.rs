#![allow(clippy::unwrap_used)]

use std::cell::Cell;

use super::*;
use crate::poll::poll_until;

#[test]
fn a_wait_outlasts_its_timeout_until_the_progress_stops() {
    let polls = Cell::new(0);
    let progress = || Some(format!("step {}", polls.get().min(20)));
    let is_done = || polls.replace(polls.get() + 1) > 100;
    let stalled = while_progressing(POLL_INTERVAL, &|_| (), progress, is_done).unwrap_err();
    assert_eq!(stalled.to_string(), "no progress for 0.02 s (step 20)");
}

#[test]
fn a_slow_condition_does_not_stretch_a_timeout() {
    let timeout = POLL_INTERVAL * 20;
    let mut polls = 0;
    assert!(!poll_until(timeout, || {
        polls += 1;
        thread::sleep(timeout / 4);
        false
    }));
    assert!((4..=5).contains(&polls), "{polls} polls");
}

#[test]
fn a_condition_is_polled_even_without_time() {
    assert!(poll_until(Duration::ZERO, || true));
    assert!(!poll_until(Duration::ZERO, || false));
}
