//! `quorate bench blips`.

use std::time::Duration;

use quorate_trials::torture::blips::{self, BLIP_MAX, Options, Report};

use super::{Common, Outcome, output};
use crate::ui::progress;

/// Check that packet loss and brief interruptions do not cause a failover.
///
/// Every few seconds the writer is partitioned or frozen for a moment (a "blip"), on a network that
/// constantly loses packets. Exits with 1 if the standby writer takes over.
#[derive(clap::Args, Debug)]
pub(super) struct Blips {
    /// Duration of the run
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    seconds: u32,
    /// Packet loss per thousand on every link; lost data is retransmitted after 200 ms
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=200))]
    loss: u32,
    /// Longest interruption. A writer is suspected after 600 ms of silence, and an idle writer
    /// sends a heartbeat every 250 ms
    #[arg(long, value_name = "MS", default_value_t = BLIP_MAX.subsec_millis())]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=10_000))]
    blip_ms: u32,
    #[command(flatten)]
    common: Common,
}

impl Blips {
    pub(super) fn execute(self) -> Outcome {
        let Self { seconds, loss, blip_ms, common } = self;
        // This process is the network, which must not wait for a CPU.
        quorate_instance::priority::raise();
        let (_scratch, executable, directory) = common.prepare()?;
        let span = Duration::from_secs(seconds.into());
        let blip_max = Duration::from_millis(blip_ms.into());
        let line = progress::line();
        let report =
            blips::run(&Options { executable, directory, span, loss, blip_max }, move |it| {
                line.set_message(format!("{:.0} of {seconds} seconds", it.seconds));
                Ok(())
            })?;
        let Report { seconds, cuts, freezes, verified, last_takeover_ms } = report;
        let text = format!(
            "No takeover in {seconds:.0} s with {} % packet loss, {cuts} partitions and {freezes} \
             freezes of up to {blip_ms} ms; {verified} writes verified.\n\
             After a permanent partition, the standby took over in {last_takeover_ms:.0} ms.",
            f64::from(loss) / 10.0
        );
        output::print(common.json, &report, text)
    }
}
