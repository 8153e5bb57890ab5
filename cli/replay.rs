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

use crate::scratch;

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
pub(crate) fn record_if_asked(is_simulation: bool) -> Result<(), Box<dyn Error>> {
    let Some(path) = std::env::var_os(VARIABLE).filter(|path| !path.is_empty()) else {
        return Ok(());
    };
    if is_simulation {
        return Err(format!("a simulation records with --record FILE: unset {VARIABLE}").into());
    }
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
        let (mut hosted, mut difference) = (None, None);
        if let Some(directory) = &self.nodes {
            scratch::create(directory, "--nodes")?;
            match recording::host(&recording, replayed.entries, directory) {
                Ok(done) => hosted = Some(done),
                Err(error) => difference = Some(error.to_string()),
            }
            fs::remove_dir_all(directory)?;
        }
        let mut out = io::stdout().lock();
        if self.json {
            let bug = recording.bug().map(|bug| bug.name());
            let row = serde_json::json!({
                "bug": bug, "machines": replayed, "nodes": hosted, "broken_in_model": broken,
                "torn_lines": recording.torn(), "nodes_differ": difference,
            });
            writeln!(out, "{row}")?;
        } else {
            print(&mut out, &recording, &replayed, hosted)?;
            if let Some(difference) = &difference {
                writeln!(out, "Nodes do not follow: {difference}.")?;
                if recording.bug().is_some() {
                    writeln!(out, "Their logs and frames have no seeded bug, and may refuse one.")?;
                }
            }
            match (&replayed.finding, broken) {
                (Some(finding), _) => writeln!(out, "At entry {}: {finding}.", replayed.entries)?,
                (None, Some(broken)) => writeln!(
                    out,
                    "All is as in the model. What that finds broken ({broken}) is no loss that \
                     this replay sees: `quorate check replay` shows it."
                )?,
                (None, None) if replayed.unjudged > 0 => writeln!(
                    out,
                    "At {} advances the recording has no read quorum of segments, so nothing can \
                     be said of these. Did all nodes have {VARIABLE} from their start?",
                    replayed.unjudged
                )?,
                (None, None) if replayed.advances == 0 => {
                    writeln!(out, "All is as it was recorded, but it has no commit to look for.")?;
                }
                (None, None) => writeln!(out, "All is as it was recorded, and no commit is lost.")?,
            }
        }
        let is_followed = replayed.finding.is_none() && difference.is_none();
        Ok(is_followed && broken.is_none() && replayed.unjudged == 0)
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
    let Replayed { entries, starts, volumes, advances, recoveries, segments, .. } = replayed;
    if let Some(bug) = recording.bug() {
        writeln!(out, "With the seeded bug {}.", bug.name())?;
    }
    writeln!(
        out,
        "Entries: {entries} of {}. Starts of segments: {starts}. Advances of the VDL, each by one \
         commit or many: {advances}. Recoveries tried: {recoveries}.",
        recording.lines().len()
    )?;
    if recording.torn() > 0 {
        let torn = recording.torn();
        writeln!(out, "Lines left out that end too early, by a kill or a cut file: {torn}.")?;
    }
    if *volumes > 1 {
        writeln!(out, "It has {volumes} volumes; these are the segments of the last one.")?;
    }
    if let Some(Hosted { answers, restarts }) = hosted {
        writeln!(
            out,
            "Nodes did as the machines, in {answers} answers, and in {restarts} starts from their \
             logs."
        )?;
    }
    let heading = ["segment", "promised", "history", "SCL", "known VDL", ""].map(str::to_owned);
    let row = |row: &SegmentRow| {
        let ((group, id), number) = (row.segment, |it: u64| it.to_string());
        let remark = match (row.is_member, row.is_impaired) {
            (false, _) => "  no member: as it was last",
            (true, true) => "  damaged: in no read quorum",
            (true, false) => "",
        };
        let [promised, history] = [row.promised, row.history].map(|epoch| number(epoch.counter()));
        let (scl, vdl) = (number(row.scl.get()), number(row.vdl.get()));
        [format!("{id} of {group}"), promised, history, scl, vdl, remark.into()]
    };
    writeln!(out)?;
    let rows = [heading].into_iter().chain(segments.iter().map(row));
    for [name, promised, history, scl, vdl, remark] in rows {
        writeln!(out, "  {name:<12}{promised:>9}{history:>9}{scl:>11}{vdl:>11}{remark}")?;
    }
    writeln!(out)
}
