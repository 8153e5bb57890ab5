//! What the status says about the copies of the history.

use quorate_backup::HistoryReport;
use quorate_decisions::custody::Roster;
use quorate_spec::restore::WallTime;

use super::{roster, window};
use crate::context::Context;

#[derive(Debug)]
pub(crate) struct HistoryStatus {
    /// Where the history is, and whether a loss has shortened it.
    pub(crate) line: String,
    /// Why it needs attention. A machine that is unreachable has its own warning.
    pub(crate) warning: Option<String>,
}

/// Returns the status of the history, if the cluster has one.
pub(crate) fn status(context: &Context) -> Option<HistoryStatus> {
    let roster = roster(context)?;
    let report = context.state_of(&roster.keeper).and_then(|state| state.condition.history.clone());
    let can_copy =
        |machine: &str| context.state_of(machine).is_some_and(|it| it.condition.can_copy_history);
    let window_start = quorate_backup::now() - i64::from(window(context)?.0) * 1000;
    Some(describe(&roster, report.as_ref(), can_copy, window_start))
}

fn describe(
    roster: &Roster<String>,
    report: Option<&HistoryReport>,
    can_copy: impl Fn(&str) -> bool,
    window_start: i64,
) -> HistoryStatus {
    let copies = report.map_or_else(|| roster.copies(), |report| report.current.clone());
    let names = Vec::from_iter(copies.iter().map(|machine| format!("`{machine}`")));
    let mut parts = vec![match &*names {
        [] => "no current copy".to_owned(),
        [only] => format!("only on {only}"),
        several => format!("on {}", several.join(", ")),
    }];
    let mut problems = Vec::new();
    if let Some(report) = report {
        problems.extend(report.outage.iter().map(|cause| format!("unavailable: {cause}")));
        for (machine, failure) in &report.missing {
            match failure {
                _ if !can_copy(machine) => parts.push(format!("not on `{machine}`")),
                Some(cause) => problems.push(format!("not copied to `{machine}`: {cause}")),
                None if copies.is_empty() => {}
                None => problems.push(format!("being copied to `{machine}`")),
            }
        }
    } else if can_copy(&roster.keeper) {
        problems.push("being opened".into());
    }
    if let Some((time, _)) = roster.lost.as_ref().filter(|(time, _)| *time > window_start) {
        problems.push(format!("shortened: its current copies were lost at {}", WallTime(*time)));
    }
    let warning = problems.first().map(|problem| format!("the backtrack history is {problem}"));
    parts.extend(problems);
    HistoryStatus { line: parts.join("; "), warning }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_copy_is_named() {
        let roster = Roster::inherited("a".to_owned());
        let show =
            |current: &[&str], missing: &str, failure: Option<&str>, outage: Option<&str>| {
                let report = HistoryReport {
                    current: current.iter().map(ToString::to_string).collect(),
                    missing: [(missing.into(), failure.map(Into::into))].into(),
                    outage: outage.map(Into::into),
                };
                let status = describe(&roster, Some(&report), |machine| machine != "down", 0);
                (status.line, status.warning.is_some())
            };
        for (shown, line, warns) in [
            (show(&["a", "b"], "down", None, None), "on `a`, `b`; not on `down`", false),
            (show(&["a", "b"], "c", None, None), "on `a`, `b`; being copied to `c`", true),
            (
                show(&["a", "b"], "c", Some("full"), None),
                "on `a`, `b`; not copied to `c`: full",
                true,
            ),
            (
                show(&["a"], "down", None, Some("one zone")),
                "only on `a`; not on `down`; unavailable: one zone",
                true,
            ),
            (show(&[], "c", None, Some("waits")), "no current copy; unavailable: waits", true),
        ] {
            assert_eq!(shown, (line.to_owned(), warns));
        }
    }

    #[test]
    fn a_loss_is_shown_for_the_length_of_the_window() {
        let roster = Roster { lost: Some((5, "a".into())), ..Roster::inherited("a".to_owned()) };
        assert!(
            describe(&roster, None, |_| false, 4)
                .warning
                .is_some_and(|it| it.contains("shortened"))
        );
        assert_eq!(describe(&roster, None, |_| false, 5).line, "only on `a`");
        assert_eq!(describe(&roster, None, |_| true, 5).line, "only on `a`; being opened");
    }
}
