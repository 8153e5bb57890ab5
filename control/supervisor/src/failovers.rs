//! Records failovers for the status.

use quorate_spec::Result;
use quorate_spec::reports::{Failover, Primary};

use crate::context::Context;

/// How many the metadata keeps.
const FAILOVERS_MAX: usize = 10;

/// Notices a primary that has recovered from the loss of another. The first one of a supervisor
/// does not count: a clone and a restore recover too.
#[derive(Debug, Default)]
pub(crate) struct FailoverWatch {
    /// The epoch of the last open primary, and when it had recovered.
    last: Option<(u64, Option<i64>)>,
}

impl FailoverWatch {
    pub(crate) fn record(&mut self, context: &Context) -> Result<()> {
        if let Some(Primary { writer, server }) = context.dir.reports().primary() {
            let (epoch, recovered) = (server.epoch(), server.report.recovered_ms);
            let is_new = |(last, earlier)| earlier != recovered && server.report.kept_since <= last;
            if let Some(time_ms) = recovered
                && self.last.is_some_and(is_new)
                && context.is_in_charge()
            {
                context.update(&|metadata| {
                    let all = &mut metadata.failovers;
                    if all.iter().all(|known| known.time_ms != time_ms) {
                        all.push(Failover { time_ms, writer: writer.clone(), epoch });
                        all.drain(..all.len().saturating_sub(FAILOVERS_MAX));
                    }
                })?;
            }
            self.last = Some((epoch, recovered));
        }
        context.store.chosen().inspect(|entry| context.board.set_failovers(&entry.value.failovers));
        Ok(())
    }
}
