//! What the parts of `quorate bench` print.

use std::error::Error;
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_checks::provenance::Stamped;
use quorate_checks::source::CORE;
use quorate_node::bench::{
    Options, backtrack, full, groups, memory, reader, repair, slow, start, takeover,
};
use quorate_node::source::NODE;
use quorate_node::torture::{Fault, blips};
use serde::Serialize;

use crate::resume::Resumed;

/// A line that tells how far something is, if somebody looks; it goes with this.
struct Progress {
    is_shown: bool,
}

impl Progress {
    fn new() -> Self {
        Self { is_shown: io::stderr().is_terminal() }
    }

    fn show(&self, words: fmt::Arguments<'_>) {
        if self.is_shown {
            eprint!("\r{words}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.show(format_args!("\x1b[K"));
    }
}

pub(super) fn go_back(options: &backtrack::Options, is_json: bool) -> Result<(), Box<dyn Error>> {
    let report = backtrack::run(options)?;
    let mut out = io::stdout().lock();
    if is_json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(&report))?)?);
    }
    let backtrack::Report { pages, by_pages, trials, verified, .. } = report;
    let backtrack::Report { back_p50_ms, back_max_ms, forward_p50_ms, forward_max_ms, .. } = report;
    writeln!(out, "ms, {pages} pages in the volume and {by_pages} of them written over")?;
    writeln!(out, "{:<8} {:>7} {:>9} {:>9}", "", "trials", "p50", "max")?;
    writeln!(out, "{:<8} {trials:>7} {back_p50_ms:>9.1} {back_max_ms:>9.1}", "back")?;
    writeln!(out, "{:<8} {trials:>7} {forward_p50_ms:>9.1} {forward_max_ms:>9.1}", "forward")?;
    writeln!(out, "{verified} pages read afterwards, each what it was there")?;
    Ok(())
}

pub(super) fn blip(options: &blips::Options, is_json: bool) -> Result<(), Box<dyn Error>> {
    let progress = Progress::new();
    let outcome = blips::run(options, |report| {
        progress.show(format_args!("{:.0} of {} seconds", report.seconds, options.span.as_secs()));
        Ok(())
    });
    drop(progress);
    let report = outcome?;
    let mut out = io::stdout().lock();
    if is_json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(&report))?)?);
    }
    let blips::Report { seconds, cuts, freezes, verified, last_takeover_ms } = report;
    writeln!(
        out,
        "no takeover in {seconds:.0} s with {} % of loss, in which the writer was cut off {cuts} \
         times and frozen {freezes} times, for up to {} ms; {verified} writes read back",
        f64::from(options.loss) / 10.0,
        options.blip_max.as_millis()
    )?;
    writeln!(out, "cut off for good, it was replaced after {last_takeover_ms:.0} ms")?;
    Ok(())
}

/// Starts this command again where its mounts are its own, and end with it however it ends.
pub(super) fn own_mounts() -> Result<(), Box<dyn Error>> {
    const IS_APART: &str = "QUORATE_OWN_MOUNTS";
    if std::env::var_os(IS_APART).is_some() {
        return Ok(());
    }
    let mut again = Command::new("unshare");
    again.arg("--mount").args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    again.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(IS_APART, "1");
    Err(format!("this takes `unshare` of util-linux: {}", again.exec()).into())
}

pub(super) fn fill(options: &full::Options, is_json: bool) -> Result<(), Box<dyn Error>> {
    let rows = full::run(options)?;
    let mut out = io::stdout().lock();
    if is_json {
        return rows.iter().try_for_each(|row| {
            Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(row))?)?)
        });
    }
    writeln!(out, "ms from the first write without space until nodes have said so, and a read is")?;
    writeln!(
        out,
        "answered; for how long disks stay full then; from new space until writes go on"
    )?;
    writeln!(out, "{:>9} {:>9} {:>9} {:>9}", "said so", "read", "stay full", "go on")?;
    for full::Row { said_ms, read_ms, full_ms, resumed_ms, .. } in &rows {
        writeln!(out, "{said_ms:>9.1} {read_ms:>9.1} {full_ms:>9.0} {resumed_ms:>9.1}")?;
    }
    let verified: u64 = rows.iter().map(|row| row.verified).sum();
    writeln!(out, "no node has ended; {verified} pages written, all of them read back")?;
    Ok(())
}

pub(super) fn enlarge(all: &[u32], seed: u64, is_json: bool) -> Result<(), Box<dyn Error>> {
    let mut out = io::stdout().lock();
    if !is_json {
        writeln!(out, "processor time of a recovery, in ms")?;
        writeln!(out, "{:>7} {:>9} {:>9} {:>13}", "groups", "messages", "writer", "with segments")?;
    }
    for groups in all {
        let row = groups::run(*groups, seed)?;
        if is_json {
            writeln!(out, "{}", serde_json::to_string(&Stamped::new(&row))?)?;
            continue;
        }
        let groups::Row { groups, messages, writer_ms, all_ms } = row;
        writeln!(out, "{groups:>7} {messages:>9} {writer_ms:>9.1} {all_ms:>13.1}")?;
    }
    Ok(())
}

pub(super) fn flood(options: &memory::Options, is_json: bool) -> Result<(), Box<dyn Error>> {
    let report = memory::run(options)?;
    let memory::Report { memory_mib, writes, flood_peak_mib, records, full_peak_mib } = report;
    let mut out = io::stdout().lock();
    if is_json {
        writeln!(out, "{}", serde_json::to_string(&Stamped::new(&report))?)?;
    } else {
        writeln!(out, "the most that a node had resident, of {memory_mib} MiB that it was given")?;
        writeln!(out, "{flood_peak_mib:>6} MiB after {writes} writes with a dead peer")?;
        writeln!(out, "{full_peak_mib:>6} MiB when it took no more, with {records} records")?;
    }
    if full_peak_mib * 10 > u64::from(memory_mib) * 11 {
        return Err("a node took more memory than it was given: please report that".into());
    }
    Ok(())
}

pub(super) fn slow_down(options: &Options, is_json: bool) -> Result<(), Box<dyn Error>> {
    let mut out = io::stdout().lock();
    if !is_json {
        writeln!(out, "commits, and the fourth healthy acknowledgement of each, in us")?;
        writeln!(
            out,
            "{:>9} {:>5} {:>9} {:>8} {:>8} {:>8} {:>8} {:>6}",
            "in flight", "slow", "by ms", "p50", "fourth", "p99", "fourth", "ratio"
        )?;
    }
    let zones = slow::run(options, |row| {
        if is_json {
            return writeln!(out, "{}", serde_json::to_string(&Stamped::new(row))?);
        }
        let slow::Row { slow, delay_ms, in_flight, quorate, fourth, p99_ratio, .. } = row;
        writeln!(
            out,
            "{in_flight:>9} {slow:>5} {delay_ms:>9.1} {:>8.0} {:>8.0} {:>8.0} {:>8.0} \
             {p99_ratio:>6.2}",
            quorate.p50_us, fourth.p50_us, quorate.p99_us, fourth.p99_us
        )
    })?;
    if is_json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(&zones))?)?);
    }
    let slow::ZoneKilled { zones_killed, pause_p50_ms, pause_max_ms, calm_p50_ms, calm_max_ms } =
        zones;
    writeln!(
        out,
        "{zones_killed} zones killed: the longest commit took {pause_p50_ms:.1} ms, and \
         {pause_max_ms:.1} ms at most; before that {calm_p50_ms:.1} and {calm_max_ms:.1} ms"
    )?;
    Ok(())
}

pub(super) fn start(
    dir: &Path,
    starts: u32,
    idle: Duration,
    is_json: bool,
) -> Result<(), Box<dyn Error>> {
    let executable = std::env::current_exe()?;
    let options = start::Options { executable, directory: dir.to_path_buf(), starts, idle };
    let progress = Progress::new();
    let outcome = start::run(&options, |started| {
        progress.show(format_args!("{started} of {starts} clusters"));
    });
    drop(progress);
    let report = outcome?;
    let mut out = io::stdout().lock();
    if is_json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(&report))?)?);
    }
    writeln!(out, "seconds until `quorate up` is ready")?;
    writeln!(out, "{:<18} {:>7} {:>9} {:>9}", "", "starts", "p50", "max")?;
    for (kind, row) in [("new volume", report.new), ("continued", report.continued)] {
        writeln!(out, "{kind:<18} {:>7} {:>9.3} {:>9.3}", row.starts, row.p50_s, row.max_s)?;
    }
    match report.idle {
        Some(start::Idle { processes, seconds, cpu_percent }) => writeln!(
            out,
            "idle for {seconds:.0} s: {processes} processes took {cpu_percent:.2} % of one \
             processor"
        )?,
        None => writeln!(out, "idle: not measured, there is no /proc here")?,
    }
    Ok(())
}

pub(super) fn follow(
    options: &reader::Options,
    mut runs: Resumed<reader::Report>,
    is_json: bool,
) -> Result<(), Box<dyn Error>> {
    let report = reader::run(options)?;
    runs.add(report)?;
    let all = runs
        .found()
        .iter()
        .fold(None, |sum: Option<reader::Report>, run| Some(sum.map_or(*run, |sum| sum.and(run))));
    let all = all.unwrap_or(report);
    let mut out = io::stdout().lock();
    if is_json {
        #[derive(Serialize)]
        struct Runs {
            core: &'static str,
            node: &'static str,
            runs: usize,
            #[serde(flatten)]
            all: reader::Report,
        }
        let row = Runs { core: CORE, node: NODE, runs: runs.found().len(), all };
        return Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(&row))?)?);
    }
    if runs.found().len() > 1 {
        writeln!(out, "the sum of {} runs, and the worst of them:", runs.found().len())?;
    }
    let reader::Report { rate_max, rate, trials, stale, restarts, .. } = all;
    writeln!(out, "the writer's greatest rate: {rate_max:.0} durable writes a second")?;
    writeln!(
        out,
        "at {rate:.0} a second, {trials} commits read back from the reader, {stale} stale; its \
         stream began anew {restarts} times"
    )?;
    let reader::Report { p50_ms, p99_ms, max_ms, .. } = all;
    writeln!(
        out,
        "ms from the acknowledgement to the reader's answer: p50 {p50_ms:.2}, p99 {p99_ms:.2}, \
         max {max_ms:.2}"
    )?;
    Ok(())
}

pub(super) fn repair(options: &repair::Options, is_json: bool) -> Result<(), Box<dyn Error>> {
    let mut out = io::stdout().lock();
    if !is_json {
        writeln!(
            out,
            "commits in ms before a disk is lost, and from then on until it is replaced"
        )?;
        writeln!(
            out,
            "{:<10} {:>8} {:>8} {:>8} {:>8} {:>9} {:>8} {:>8} {:>8} {:>8} {:>9}",
            "killed", "s", "joins", "MB", "copy", "commits", "p50", "p99", "p50", "p99", "max"
        )?;
    }
    repair::run(options, |row| {
        if is_json {
            return writeln!(out, "{}", serde_json::to_string(&Stamped::new(row))?);
        }
        let fault = format!("{:?}", row.fault).to_lowercase();
        let copy = row.copy_seconds.map_or("-".into(), |seconds| format!("{seconds:.2}"));
        writeln!(
            out,
            "{fault:<10} {:>8.2} {:>8.2} {:>8} {copy:>8} {:>9} {:>8.2} {:>8.2} {:>8.2} {:>8.2} \
             {:>9.2}",
            row.seconds,
            row.hydration_seconds,
            row.log_bytes / 1_000_000,
            row.commits,
            row.before_p50_ms,
            row.before_p99_ms,
            row.during_p50_ms,
            row.during_p99_ms,
            row.during_max_ms
        )?;
        out.flush()
    })?;
    Ok(())
}

pub(super) fn take_over(
    directory: PathBuf,
    trials: u64,
    has_standby: bool,
    is_json: bool,
) -> Result<(), Box<dyn Error>> {
    if directory.exists() {
        let shown = directory.display();
        return Err(format!("{shown} exists: give another directory with --dir").into());
    }
    let executable = std::env::current_exe()?;
    let options = takeover::Options { executable, directory, trials, has_standby, seed: 1 };
    let progress = Progress::new();
    let outcome = takeover::run(&options, |findings| {
        progress.show(format_args!("{} of {trials} takeovers", findings.cycles));
        Ok(())
    });
    drop(progress);
    let (rows, findings) = outcome?;
    let mut out = io::stdout().lock();
    if is_json {
        for row in &rows {
            writeln!(out, "{}", serde_json::to_string(&Stamped::new(row))?)?;
        }
        let sum = serde_json::json!({
            "acknowledged": findings.acknowledged, "verified": findings.verified,
            "refused_to_overtaken": findings.refused,
        });
        return Ok(writeln!(out, "{}", serde_json::to_string(&Stamped::new(sum))?)?);
    }
    writeln!(out, "first durable write of the next writer, ms after the signal")?;
    writeln!(out, "{:<18} {:>7} {:>9} {:>9} {:>9}", "", "trials", "p50", "p99", "max")?;
    for takeover::Row { kind, trials, p50_ms, p99_ms, max_ms, suspicion_ms } in rows {
        let names = [(Fault::StopWriter, "frozen (SIGSTOP)"), (Fault::CutWriter, "cut off")];
        let kind = names.iter().find(|(of, _)| *of == kind).map_or("killed (SIGKILL)", |it| it.1);
        let wait = suspicion_ms.map(|ms| format!("   suspected after {ms:.0}")).unwrap_or_default();
        writeln!(out, "{kind:<18} {trials:>7} {p50_ms:>9.1} {p99_ms:>9.1} {max_ms:>9.1}{wait}")?;
    }
    writeln!(
        out,
        "{} writes acknowledged, all of them read back; {} of overtaken writers, none acknowledged",
        findings.verified, findings.refused
    )?;
    Ok(())
}
