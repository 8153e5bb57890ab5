//! Runs an operation through a cluster's admin API.

use std::sync::Arc;
use std::{io, thread};

use quorate_api::operation::Step;
use quorate_operations::api::{OperationRequest, Session};
use quorate_spec::Result;
use serde::de::DeserializeOwned;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::args::Cluster;
use crate::ui::{last_notice, notice};

/// What happens when the command is interrupted.
#[derive(Debug, Default)]
pub(super) struct Interruption {
    /// The advice for an operation that was cancelled.
    pub(super) advice: String,
    /// Whether the end of standard input interrupts the command too.
    pub(super) is_leashed: bool,
}

/// Runs an operation, prints its progress to stderr, and returns its result.
pub(super) fn run<T: DeserializeOwned>(cluster: &Cluster, request: &OperationRequest) -> Result<T> {
    let show = |step: &Step| notice(&step.message);
    run_with(cluster.session()?, request, Interruption::default(), &show)
}

/// Runs an operation, and passes its progress to `observe`. If this process ends first, the
/// operation is cancelled, as far as it can be.
pub(super) fn run_with<T: DeserializeOwned>(
    session: Session,
    request: &OperationRequest,
    interruption: Interruption,
    observe: &dyn Fn(&Step),
) -> Result<T> {
    let (session, id) = (Arc::new(session), Session::new_id()?);
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    if interruption.is_leashed {
        thread::spawn(|| {
            let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            signal_hook::low_level::raise(SIGTERM)
        });
    }
    let (handle, shared, cancelled) = (signals.handle(), Arc::clone(&session), id.clone());
    let interrupted = request.clone();
    let handler = thread::spawn(move || {
        let Some(signal) = signals.forever().next() else { return };
        let Interruption { advice, is_leashed } = interruption;
        let outcome = shared.interrupt(&cancelled, &interrupted, &advice);
        if !is_leashed {
            last_notice(format!("interrupted by a signal. {outcome}"));
        }
        let _ = emulate_default_handler(signal);
    });
    let result = session.start(&id, request).and_then(|()| {
        let (shared, attached) = (Arc::clone(&session), id.clone());
        thread::spawn(move || shared.attach(&attached));
        session.follow(&id, observe)
    });
    handle.close();
    // After a signal, the handler reports the outcome and ends the process.
    let _ = handler.join();
    result
}
