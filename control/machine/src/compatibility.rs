//! Checks that the other machines have what the database needs. The primary's machine asks them.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use quorate_api::route::{Call, Route};
use quorate_postgres::internal::requirements::Requirements;
use quorate_postgres::pause::is_paused;
use quorate_postgres::{PostgresError, SOCKETS};
use quorate_runtime::clock::{Clock, Timestamp};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::lock;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The least time between two checks, unless the primary or a supervisor has restarted.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// With many databases, the pause is this multiple of the duration of a check.
const PAUSE_FACTOR: u32 = 100;

/// How long a machine may take to inspect its installation.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to the route for PostgreSQL's programs.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct CompatibilityRequest {
    requirements: Requirements,
}

impl CompatibilityRequest {
    /// Returns and publishes what this machine lacks.
    pub(crate) fn answer(self, context: &Context) -> Option<String> {
        let unmet = self.requirements.unmet();
        lock(&context.condition).incompatibility.clone_from(&unmet);
        *lock(&context.unmet) = unmet.is_some().then_some(self);
        unmet
    }
}

fn gather(context: &Context) -> Result<Requirements, PostgresError> {
    Requirements::gather(&context.runtime.join(&context.own.name).join(SOCKETS))
}

/// Returns what each other machine that may run the primary lacks. If this machine's primary does
/// not respond, the result of the last check stands.
pub(crate) fn check(context: &Context) -> BTreeMap<&str, Option<String>> {
    ask(context, gather(context).ok())
}

fn ask(context: &Context, requirements: Option<Requirements>) -> BTreeMap<&str, Option<String>> {
    let call = requirements.map(|requirements| Call::with(&CompatibilityRequest { requirements }));
    let writers = context.config.machines.iter().filter(|machine| machine.is_writer);
    let verdicts = writers.filter_map(|machine| {
        let peer = context.peer(&machine.name)?;
        let known = peer.state()?.condition.incompatibility.clone();
        let ask = |call| peer.client.call(Route::PeerPrograms, call, RESPONSE_TIMEOUT).ok();
        Some((&*peer.name, call.as_ref().and_then(ask).unwrap_or(known)))
    });
    verdicts.collect()
}

/// Repeats the check while this machine runs the primary.
pub(crate) fn watch(context: &Context) {
    let clock = Clock::start();
    let sockets = context.runtime.join(&context.own.name).join(SOCKETS);
    let mut checked = None;
    let mut due = Timestamp::default();
    loop {
        thread::sleep(POLL_INTERVAL);
        let own = context.last_writer().filter(|(_, machine)| *machine == context.own.name);
        let Some((state, _)) = own.filter(|(state, _)| state.is_open && !is_paused(&sockets))
        else {
            continue;
        };
        let current = Some((state.epoch, context.published.get().processes));
        let started = clock.now();
        if checked == current && started < due {
            continue;
        }
        // No other machine checks a primary that has come here as a last resort.
        let unmet = lock(&context.unmet).take();
        unmet.and_then(|request| request.answer(context));
        let requirements = gather(context);
        due = started.after(CHECK_INTERVAL.max(clock.now().since(started) * PAUSE_FACTOR));
        checked = current;
        match requirements {
            Ok(requirements) => drop(ask(context, Some(requirements))),
            Err(error) => {
                tracing::warn!(%error, "cannot list what the database needs");
                due = clock.now().after(CHECK_INTERVAL);
            }
        }
    }
}
