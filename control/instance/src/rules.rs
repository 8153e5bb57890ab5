//! Selects the rules that a server process runs: the shipped ones, or those with a seeded bug.

/// Calls `$run` with the rules for `$bug`, an `Option<Bug>`, followed by the other arguments.
/// Without the feature `seeded-bugs`, no broken variant is compiled and a bug is an error.
macro_rules! with_rules {
    ($bug:expr, $run:ident($($argument:expr),*)) => {
        match $bug {
            None => $run(quorate_core::rules::Sound, $($argument),*),
            #[cfg(feature = "seeded-bugs")]
            Some(bug) => $run(quorate_core::rules::Seeded(bug), $($argument),*),
            #[cfg(not(feature = "seeded-bugs"))]
            Some(_) => Err("this build has no seeded bugs: it lacks the feature `trials`".into()),
        }
    };
}

pub(crate) use with_rules;
