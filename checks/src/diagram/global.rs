//! Renders a run of a global database as an SVG sequence diagram, with one lane per region.

use quorate_models::global::Step;

use super::{Anchor, BASELINE, CELL_ROW, CHARACTER, Canvas, EDGE, ROW};
use crate::global::narration::GlobalReplay;
use crate::page::broken;

const BETWEEN_REGIONS: i64 = 60;
/// Where the description of a step starts: to the right of three lanes.
const DESCRIPTION: i64 = 220;
const WIDTH: i64 = 920;
const INK: &str = "#3d4c5c";

pub(crate) fn diagram(replay: &GlobalReplay) -> String {
    let mut canvas = Canvas { body: String::new(), y: EDGE, width: WIDTH };
    let regions = || (0..).map(lane).zip(&replay.end.volumes);
    canvas.paragraph(EDGE, "q q-h", &replay.title());
    canvas.paragraph(EDGE, "q q-f", &format!("Configuration: {}.", replay.scenario.purpose));
    canvas.y += EDGE;
    for (x, (region, ..)) in regions() {
        canvas.rect(x - EDGE, canvas.y, 2 * EDGE, CELL_ROW, "#e4ecfb");
        canvas.text(x, canvas.y + BASELINE, Anchor::Middle, "q q-b", &region.to_string());
    }
    canvas.y += CELL_ROW;
    let top = canvas.y;
    for (number, step) in (1usize..).zip(&replay.steps) {
        canvas.separator();
        canvas.text(EDGE, canvas.y + BASELINE, Anchor::Start, "q q-b", &number.to_string());
        let y = canvas.y + ROW / 2;
        match participants(step.step) {
            (from, Some(to)) => canvas.arrow(lane(from), lane(to), y, INK, None),
            (region, None) => canvas.rect(lane(region) - 4, y - 4, 9, 9, INK),
        }
        canvas.paragraph(DESCRIPTION, "q", &step.headline);
        for effect in &step.effects {
            canvas.paragraph(DESCRIPTION + EDGE, "q q-f", effect);
        }
    }
    for (x, _) in regions() {
        canvas.rect(x, top, 1, canvas.y - top, "#9aa5b1");
    }
    canvas.separator();
    if let Some(violated) = replay.end.violated() {
        canvas.paragraph(EDGE, "q q-r q-b", &format!("Violated: {violated}"));
        canvas.paragraph(EDGE, "q q-r", &replay.end.explanation);
    }
    for line in &replay.end.summary {
        canvas.paragraph(EDGE, "q", line);
    }
    canvas.finish()
}

fn lane(region: u8) -> i64 {
    (i64::from(region) + 1) * BETWEEN_REGIONS
}

/// Returns the region in which `step` starts, and the region that it reaches, if that is another.
const fn participants(step: Step) -> (u8, Option<u8>) {
    match step {
        Step::Connect(link) | Step::Ship { link, .. } => (link.from, Some(link.to)),
        Step::Accept(link) => (link.to, None),
        Step::Read(link) | Step::Copy(link) | Step::Shed(link) => (link.from, None),
        Step::Volume(region, _)
        | Step::Write { region, .. }
        | Step::Promote(region)
        | Step::Restore(region)
        | Step::HandOver(region, _)
        | Step::TakeOver(region) => (region, None),
    }
}

impl Canvas {
    fn paragraph(&mut self, x: i64, class: &str, text: &str) {
        let room = usize::try_from((self.width - x) / CHARACTER).unwrap_or(0);
        for line in broken(text, room) {
            self.text(x, self.y + BASELINE, Anchor::Start, class, &line);
            self.y += CELL_ROW;
        }
    }
}
