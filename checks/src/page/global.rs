//! Renders a run of a global database as text.

use quorate_models::configuration::Configuration;

use super::{Colour, Page, Style};
use crate::global::narration::{GlobalReplay, Snapshot};
use crate::label::Names;

const LEGEND: &str = "Regions are named from P, the first primary. vN is the Nth client write.";

pub(crate) fn page(replay: &GlobalReplay, colour: Colour) -> String {
    let mut page = blank(colour);
    page.line(Style::Heading, &replay.title());
    page.entry("model", Style::Plain, replay.scenario.purpose);
    if let Some(bug) = replay.bug {
        page.entry("bug", Style::Plain, bug.summary().trim());
    }
    page.violation(&replay.end);
    page.entry("legend", Style::Faint, LEGEND);
    page.line(Style::Heading, "\nSetup");
    for step in &replay.setup {
        page.wrapped("", [(step.clone(), Style::Faint)], "");
    }
    page.line(Style::Heading, "\nSteps");
    for (number, step) in (1usize..).zip(&replay.steps) {
        page.wrapped(&format!("{number:>4}  "), [(step.headline.clone(), Style::Plain)], "");
        for effect in &step.effects {
            page.wrapped("        = ", [(effect.clone(), Style::Faint)], "");
        }
    }
    page.line(Style::Heading, "\nFinal state");
    page.regions(&replay.end);
    page.text
}

/// Returns one state as plain text.
pub(crate) fn snapshot(snapshot: &Snapshot) -> String {
    let mut page = blank(Colour::Plain);
    if snapshot.violation.is_some() {
        page.violation(snapshot);
    }
    page.regions(snapshot);
    page.text
}

fn blank(colour: Colour) -> Page {
    Page { text: String::new(), colour, names: Names::of(&Configuration::EMPTY) }
}

impl Page {
    fn violation(&mut self, snapshot: &Snapshot) {
        let Some(violated) = snapshot.violated() else {
            return self.entry("violated", Style::Good, "nothing");
        };
        self.entry("violated", Style::Bad, &violated);
        self.entry("because", Style::Bad, &snapshot.explanation);
    }

    fn regions(&mut self, snapshot: &Snapshot) {
        for line in &snapshot.summary {
            self.wrapped("", [(line.clone(), Style::Plain)], "");
        }
        for (region, names, table) in &snapshot.volumes {
            self.names = *names;
            self.line(Style::Heading, &format!("\nVolume of {region}"));
            self.table(table);
        }
    }
}
