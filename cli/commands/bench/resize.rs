//! `quorate bench resize`.

use quorate_trials::pg::resize;

use super::{Common, Outcome, output};

/// Compare how long `pg resize` holds new connections with the time of `pg_ctl restart`.
///
/// Each resize changes `shared_buffers`, and so switches the primary over.
#[derive(clap::Args, Debug)]
pub(super) struct Resize {
    /// The number of resizes and of restarts
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// How long pgbench writes before each. With 0, the servers are idle
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    load: u32,
    #[command(flatten)]
    common: Common,
}

impl Resize {
    pub(super) fn execute(self) -> Outcome {
        let result = resize::run(&self.common.site()?, self.trials, self.load)?;
        let (held, restart) = (result.held_ms, result.restart_ms);
        let text = format!(
            "pg_ctl restart: p50 {restart:.0} ms\n\
             pg resize:      p50 {held:.0} ms without new sessions, ratio {:.2}",
            held / restart
        );
        output::print(self.common.json, &result, text)
    }
}
