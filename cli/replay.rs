//! `quorate replay`: what a real cluster, a simulated one or a model went through, once more.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_checks::trace::{self, Happening, Trace};
use quorate_core::rules::{Seeded, Sound};
use quorate_node::config::VolumeId;
use quorate_node::recording::{self, Entry, Hosted, Line, Recording, Replayed, SegmentRow};

/// Where the processes of a cluster record, if anywhere.
const VARIABLE: &str = "QUORATE_RECORD";

/// Replay a real cluster, a simulated one, or a model's counterexample: by the core's machines,
/// judged as the models judge durability, and by the code of nodes.
///
/// Each segment has to say again what it said, and each commit that was acknowledged has to be
/// found by a recovery from every read quorum. Exits with 1 if not.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  QUORATE_RECORD=real.jsonl quorate up; quorate replay real.jsonl
  quorate simulate --seed 7 --record seed.jsonl; quorate replay seed.jsonl
  quorate check run --mutant NoFence --trace model.json; quorate replay model.json --nodes logs")]
pub(crate) struct Replay {
    /// A recording, or a trace of `quorate check run`
    file: PathBuf,
    /// Also by the code of nodes, with logs in this directory: it must not exist yet, and is
    /// removed afterwards
    #[arg(long, value_name = "DIR")]
    nodes: Option<PathBuf>,
    /// One object instead of words
    #[arg(long)]
    json: bool,
}

/// Lets this process record, if its environment says so; so do those that it starts.
pub(crate) fn record_if_asked() -> Result<(), Box<dyn Error>> {
    let Some(path) = std::env::var_os(VARIABLE).filter(|path| !path.is_empty()) else {
        return Ok(());
    };
    let shown = path.display();
    recording::begin(Path::new(&path)).map_err(|error| {
        format!("cannot record to {shown}: {error}. Name another file in {VARIABLE}, or none")
            .into()
    })
}

impl Replay {
    /// Returns whether nothing is wrong.
    pub(crate) fn execute(self) -> Result<bool, Box<dyn Error>> {
        let (recording, broken) =
            self.read().map_err(|error| format!("{}: {error}", self.file.display()))?;
        let replayed = recording::replay(&recording);
        let mut hosted = None;
        if let Some(directory) = &self.nodes {
            fs::create_dir(directory).map_err(|error| {
                let shown = directory.display();
                format!("{shown}: {error}: give --nodes a directory that does not exist yet")
            })?;
            let outcome = recording::host(&recording, replayed.entries, directory);
            fs::remove_dir_all(directory)?;
            let before = replayed.finding.as_ref().map(|it| format!("; and there {it}"));
            hosted =
                Some(outcome.map_err(|error| format!("{error}{}", before.unwrap_or_default()))?);
        }
        let mut out = io::stdout().lock();
        if self.json {
            let bug = recording.bug().map(|bug| bug.name());
            let row = serde_json::json!({
                "bug": bug, "machines": replayed, "nodes": hosted, "broken_in_model": broken,
            });
            writeln!(out, "{row}")?;
        } else {
            print(&mut out, &recording, &replayed, hosted)?;
            match (&replayed.finding, broken) {
                (Some(finding), _) => writeln!(out, "At entry {}: {finding}.", replayed.entries)?,
                (None, Some(broken)) => writeln!(
                    out,
                    "All is as in the model. What that finds broken ({broken}) has lost no commit \
                     yet: `quorate check replay` shows it."
                )?,
                (None, None) => writeln!(out, "All is as it was recorded, and no commit is lost.")?,
            }
        }
        Ok(replayed.finding.is_none() && broken.is_none())
    }

    /// Returns the recording, and the property that it breaks in its model if it is a trace.
    fn read(&self) -> Result<(Recording, Option<&'static str>), Box<dyn Error>> {
        let mut start = Vec::new();
        File::open(&self.file)?.take(64).read_to_end(&mut start)?;
        // The first key of a trace; a recording begins with its volume.
        if start.split(|byte| *byte == b'"').nth(1).is_none_or(|key| key != b"format") {
            return Ok((Recording::read(BufReader::new(File::open(&self.file)?))?, None));
        }
        let trace = Trace::read(&self.file)?;
        let bug = trace.bug()?;
        let entry = |happening| match happening {
            Happening::Committed(epoch, cpl) => Entry::Committed { epoch, cpl },
            Happening::Started(position, image) => match bug {
                Some(bug) => Entry::started(Seeded(bug), position, &image),
                None => Entry::started(Sound, position, &image),
            },
            Happening::Stepped(name, input, effects) => Entry::stepped(name, *input, &effects),
        };
        let entries = trace::happenings(&trace)?.into_iter().map(entry);
        let lines = entries.map(|entry| Line { volume: VolumeId::new(0), entry }).collect();
        Ok((Recording::new(lines)?, trace.broken()?.map(|property| property.name())))
    }
}

fn print(
    out: &mut impl Write,
    recording: &Recording,
    replayed: &Replayed,
    hosted: Option<Hosted>,
) -> io::Result<()> {
    let Replayed { entries, starts, commits, recoveries, finding: _, segments } = replayed;
    if let Some(bug) = recording.bug() {
        writeln!(out, "With the seeded bug {}.", bug.name())?;
    }
    writeln!(
        out,
        "{entries} of {} entries: {starts} starts of segments, {commits} acknowledgements to \
         clients, {recoveries} recoveries tried.",
        recording.lines().len()
    )?;
    if let Some(Hosted { answers, restarts }) = hosted {
        writeln!(
            out,
            "Nodes did as the machines, in {answers} answers, and in {restarts} starts from their \
             logs."
        )?;
    }
    let heading = ["segment", "promised", "history", "SCL", "known VDL", "vote"].map(str::to_owned);
    let row = |SegmentRow { segment: (group, id), promised, history, scl, vdl, has_vote }: &_| {
        let vote = if *has_vote { "yes" } else { "no" };
        let name = format!("{id} of {group}");
        [
            name,
            promised.to_string(),
            history.to_string(),
            scl.to_string(),
            vdl.to_string(),
            vote.into(),
        ]
    };
    writeln!(out)?;
    for [name, promised, history, scl, vdl, vote] in
        [heading].into_iter().chain(segments.iter().map(row))
    {
        writeln!(out, "  {name:<18}{promised:<24}{history:<24}{scl:>8}{vdl:>11}  {vote}")?;
    }
    writeln!(out)
}
