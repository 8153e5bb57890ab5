//! The screen of `quorate top`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_runtime::clock::Timestamp;
use quorate_runtime::hosts;
use quorate_status::Overview;
use quorate_status::cluster_status::{
    ActiveWriter, ClusterStatus, Epoch, NodeStatus, RepairStatus,
};
use quorate_status::health::{DatabaseHealth, Severity};
use quorate_supervisor::remote::WithMachines;
use quorate_wire::wire::client::Totals;
use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Row, Sparkline, Table, Wrap};

use crate::commands::status::{FullStatus, endpoint};
use crate::ui::hints;

/// How many rates are kept: as many as the widest terminal shows.
const RATES_MAX: usize = 512;

/// The smallest LSN range of the bars, so that writes in flight do not look like a lagging node.
const WINDOW_MIN: u64 = 1000;

/// A terminal with this many rows gets a taller graph.
const TALL: u16 = 32;

/// The rows of the writer, the selected node and the key help.
const FIXED_ROWS: u16 = 7;

/// The width of the node table without its names, zones and bar.
const COLUMNS: u16 = 48;

/// The result of one poll.
pub(super) struct Sample {
    pub(super) at: Timestamp,
    pub(super) status: Result<FullStatus, String>,
    /// Their tables, if they are shown.
    pub(super) statements: Option<String>,
}

/// The state of the screen.
#[derive(Default)]
pub(super) struct View {
    status: Option<ClusterStatus>,
    overview: Overview,
    /// SQL transactions per second.
    transactions: Option<u64>,
    has_machines: bool,
    /// Why the last poll failed.
    problem: Option<String>,
    /// The writer's counters at the last sample.
    before: Option<(Timestamp, Epoch, Totals)>,
    /// Their increase between the last two samples.
    recent: Totals,
    /// Commits per second, the newest first.
    rates: VecDeque<u64>,
    bytes_per_second: u64,
    selected: usize,
    /// The polling thread asks for them only then.
    pub(super) shows_statements: Arc<AtomicBool>,
    statements: Option<String>,
}

impl View {
    /// Records a new sample.
    pub(super) fn update(&mut self, sample: Sample) {
        let Sample { at, status, statements } = sample;
        self.statements = statements;
        let mut status = match status {
            Ok(WithMachines { status, machines }) => {
                self.has_machines = !machines.is_empty();
                status
            }
            Err(problem) => {
                self.problem = Some(problem);
                return;
            }
        };
        let overview = status.overview.take();
        self.problem = None;
        let writer = &status.writer;
        let now = writer.epoch.clone().zip(writer.totals);
        let (mut recent, mut milliseconds) = (Totals::default(), 0);
        if let (Some((since, epoch, before)), Some((own, totals))) = (&self.before, &now)
            && epoch.instance == own.instance
        {
            recent = difference(totals, before);
            milliseconds = at.since(*since).as_millis();
        }
        let per_second = |count: u64| {
            let rate = (u128::from(count) * 1000).checked_div(milliseconds).unwrap_or(0);
            u64::try_from(rate).unwrap_or(u64::MAX)
        };
        self.rates.push_front(per_second(recent.commits));
        self.rates.truncate(RATES_MAX);
        self.bytes_per_second = per_second(recent.bytes);
        let overview = overview.unwrap_or_default();
        let counts = overview.transactions.zip(self.overview.transactions);
        self.transactions = counts.map(|(now, before)| per_second(now.saturating_sub(before)));
        self.overview = overview;
        self.recent = recent;
        self.before = now.map(|(epoch, totals)| (at, epoch, totals));
        self.status = Some(status);
        self.select(0);
    }

    /// Moves the selection by `by` rows.
    pub(super) fn select(&mut self, by: isize) {
        let count = self.status.as_ref().map_or(0, |status| status.nodes.len());
        self.selected = self.selected.saturating_add_signed(by).min(count.saturating_sub(1));
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let Some(status) = &self.status else {
            let text = self.problem.as_deref().unwrap_or("Connecting...");
            frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: true }), frame.area());
            return;
        };
        let nodes = u16::try_from(status.nodes.len()).unwrap_or(u16::MAX).saturating_add(2);
        let rate = if frame.area().height < TALL { 3 } else { 7 };
        let lines = status
            .postgres
            .as_ref()
            .map(|database| database_lines(database, status, self.transactions));
        let height = lines.as_ref().map_or(0, |lines| lines.len() + 1);
        let heading = self.heading(status, frame.area().width);
        let remarks = remarks(status);
        let facts = self.overview.facts();
        // Where the terminal is too small, the facts are cut off first, and then healthy replicas.
        let mut room = frame.area().height.saturating_sub(nodes.saturating_add(rate + FIXED_ROWS));
        let [title, height, _, shown] =
            [heading.len(), height, remarks.len(), facts.len()].map(|wanted| {
                let rows = u16::try_from(wanted).unwrap_or(u16::MAX).min(room);
                room -= rows;
                rows
            });
        let [title, overview, postgres, rate, writer, table, node, rest, keys] =
            Layout::vertical([
                Constraint::Length(title.max(1)),
                Constraint::Length(shown),
                Constraint::Length(height),
                Constraint::Length(rate),
                Constraint::Length(2),
                Constraint::Length(nodes),
                Constraint::Length(4),
                Constraint::Fill(1),
                Constraint::Length(1),
            ])
            .areas(frame.area());
        frame.render_widget(Paragraph::new(heading), title);
        let fact =
            |(label, text)| Line::from(vec![format!(" {label:<11}").dim(), Span::from(text)]);
        frame.render_widget(Paragraph::new(Vec::from_iter(facts.into_iter().map(fact))), overview);
        if let Some((database, lines)) = status.postgres.as_ref().zip(lines) {
            let name = format!(" PostgreSQL at {} ", endpoint(database.address, self.has_machines));
            frame.render_widget(Paragraph::new(lines).block(headed(name)), postgres);
        }
        if self.shows_statements.load(Ordering::Relaxed) {
            let text = Paragraph::new(self.statements.as_deref().unwrap_or("Loading..."));
            frame.render_widget(text.block(headed(" statements ".into())), rate.union(rest));
            return frame.render_widget(Line::from(" q: quit   tab: storage".dim()), keys);
        }
        self.draw_rate(&status.writer, frame, rate);
        frame.render_widget(Paragraph::new(self.writer_lines(&status.writer)), writer);
        self.draw_nodes(&status.nodes, frame, table);
        if let Some(selected) = status.nodes.get(self.selected) {
            let name = format!(" {} at {} ", selected.name, hosts::display(selected.address));
            let text = Paragraph::new(node_lines(selected)).wrap(Wrap { trim: false });
            frame.render_widget(text.block(headed(name)), node);
        }
        frame.render_widget(Paragraph::new(remarks), rest);
        let help = "q: quit   tab: statements   up, down: select a node";
        frame.render_widget(Line::from(format!(" {help}   volume {}", status.volume).dim()), keys);
    }

    /// Returns the verdict and the advice, in lines of at most `width` columns.
    fn heading(&self, status: &ClusterStatus, width: u16) -> Vec<Line<'static>> {
        let (color, verdict, advice) = match &self.problem {
            Some(problem) => (Color::Red, problem.clone(), None),
            None => (
                color(status.verdict.severity),
                self.overview.headline(),
                self.overview.advice.as_deref().map(hints::complete),
            ),
        };
        let mut lines: Vec<String> = Vec::new();
        for word in verdict.split_whitespace() {
            match lines.last_mut().filter(|line| line.len() + word.len() < width.into()) {
                Some(line) => line.extend([" ", word]),
                None => lines.push(format!(" {word}")),
            }
        }
        let verdict = lines.into_iter().take(2).map(|line| Line::from(line).fg(color).bold());
        verdict.chain(advice.map(|advice| Line::from(format!(" {advice}")))).collect()
    }

    fn draw_rate(&self, writer: &ActiveWriter, frame: &mut Frame<'_>, area: Rect) {
        let name = match writer.pid {
            Some(pid) => {
                format!(" {} (pid {pid}) at {} ", writer.name, hosts::display(writer.address))
            }
            None => format!(" {} at {} ", writer.name, hosts::display(writer.address)),
        };
        // The newest on the right.
        let width = usize::from(area.width);
        let mut rates: Vec<u64> = self.rates.iter().take(width).copied().collect();
        rates.resize(width, 0);
        rates.reverse();
        let most = rates.iter().max().copied().unwrap_or_default().max(10);
        let line = Sparkline::default().data(rates).max(most).style(Color::Blue);
        frame.render_widget(line.block(headed(name)), area);
    }

    fn writer_lines(&self, writer: &ActiveWriter) -> Vec<Line<'static>> {
        let (Some(epoch), Some(totals)) = (&writer.epoch, writer.totals) else {
            let problem = writer.problem.clone().unwrap_or_default();
            return vec![Line::from(format!(" {problem}")).red()];
        };
        // An idle interval has no latency samples.
        let of = if self.recent.commits > 0 { self.recent } else { totals };
        let within = |of_thousand| match of.wait(of_thousand).map(|wait| wait.as_micros()) {
            Some(wait) if wait < 10_000 => format!("{:.1} ms", wait as f64 / 1000.0),
            Some(wait) => format!("{} ms", wait / 1000),
            None => "-".into(),
        };
        let rate = self.rates.front().copied().unwrap_or_default();
        vec![
            Line::from(format!(
                " {} commits/s, {}/s; latency p50 <= {}, p99 <= {}",
                grouped(rate),
                bytes(self.bytes_per_second),
                within(500),
                within(990),
            )),
            Line::from(format!(
                " epoch {}   VDL {}   in flight {}   queued {}   clients {}",
                epoch.counter,
                number(writer.vdl),
                number(writer.writes_under_way),
                number(writer.writes_waiting),
                // Excludes this command's own connection.
                number(writer.connections.map(|count| count.saturating_sub(1))),
            )),
        ]
    }

    fn draw_nodes(&self, nodes: &[NodeStatus], frame: &mut Frame<'_>, area: Rect) {
        let scls = || nodes.iter().filter_map(|node| node.scl);
        let (top, least) = (scls().max().unwrap_or(0), scls().min().unwrap_or(0));
        let window = top.saturating_sub(least).saturating_mul(3).div_ceil(2).max(WINDOW_MIN);
        let widest = |least: u16, length: fn(&NodeStatus) -> usize| {
            let longest = nodes.iter().map(length).max().unwrap_or_default();
            u16::try_from(longest).unwrap_or(u16::MAX).min(area.width / 4).max(least)
        };
        let name_width = widest(8, |node| node.name.len() + 1);
        let zone_width = widest(4, |node| node.zone.as_ref().map_or(0, String::len));
        let width = u64::from(area.width.saturating_sub(COLUMNS + name_width + zone_width));
        let row = |(index, node): (usize, &NodeStatus)| {
            let (color, state) = match (node.up, node.impaired, node.behind) {
                (false, ..) => (Color::Red, "down".into()),
                _ if node.is_full == Some(true) => (Color::Red, "disk full".into()),
                (_, Some(true), _) => (Color::Yellow, "impaired".into()),
                (.., Some(lsns)) if lsns > 0 => {
                    (Color::Yellow, format!("{} behind", grouped(lsns)))
                }
                _ => (Color::Green, "caught up".into()),
            };
            let lacks = node.scl.map_or(window, |scl| top.saturating_sub(scl));
            let has = window.saturating_sub(lacks).saturating_mul(width).div_ceil(window);
            let epoch = node.promised.as_ref().map(|epoch| epoch.counter);
            let cells = [
                Line::from(format!(" {}", node.name)),
                Line::from(node.zone.clone().unwrap_or_default()),
                Line::from(state).fg(color),
                Line::from(number(node.scl)).alignment(Alignment::Right),
                Line::from(bar(has, width)).fg(color),
                Line::from(number(epoch)).alignment(Alignment::Right),
                Line::from(node.log_bytes.map_or("-".into(), bytes)).alignment(Alignment::Right),
            ];
            let row = Row::new(cells);
            if index == self.selected { row.reversed() } else { row }
        };
        let right = |text: &'static str| Line::from(text).alignment(Alignment::Right);
        let names = [" node".into(), "zone".into(), "state".into(), right("SCL"), "".into()];
        let header = Row::new(names.into_iter().chain([right("epoch"), right("log")])).dim();
        let columns = [
            Constraint::Length(name_width),
            Constraint::Length(zone_width),
            Constraint::Length(16),
            Constraint::Length(12),
            Constraint::Fill(1),
            Constraint::Length(5),
            Constraint::Length(9),
        ];
        let table = Table::new(nodes.iter().enumerate().map(row), columns).header(header);
        frame.render_widget(table.block(headed(" nodes ".into())), area);
    }
}

/// Returns the increase of one writer's counters.
fn difference(now: &Totals, before: &Totals) -> Totals {
    let mut waits = now.waits;
    for (count, earlier) in waits.iter_mut().zip(before.waits) {
        *count = count.saturating_sub(earlier);
    }
    Totals {
        commits: now.commits.saturating_sub(before.commits),
        pages: now.pages.saturating_sub(before.pages),
        bytes: now.bytes.saturating_sub(before.bytes),
        sent: now.sent.saturating_sub(before.sent),
        reads: now.reads.saturating_sub(before.reads),
        waited_us: now.waited_us.saturating_sub(before.waited_us),
        waits,
    }
}

fn database_lines(
    database: &DatabaseHealth,
    status: &ClusterStatus,
    transactions: Option<u64>,
) -> Vec<Line<'static>> {
    let load = database
        .primary
        .connections
        .map(|count| format!(", {} transactions/s, {count} connections", number(transactions)));
    let color = if database.outage().is_some() { Color::Red } else { Color::Green };
    let mut lines = vec![
        Line::from(format!(" primary {}{}", database.primary, load.unwrap_or_default())).fg(color),
    ];
    lines.extend(status.backtrack.iter().map(|window| Line::from(format!(" {window}"))));
    for (healthy, color) in [(false, Color::Yellow), (true, Color::Green)] {
        let replicas = database.replicas.iter().filter(|replica| replica.healthy == healthy);
        lines.extend(replicas.map(|replica| Line::from(format!(" {replica}")).fg(color)));
    }
    lines
}

fn node_lines(node: &NodeStatus) -> Vec<Line<'static>> {
    if let Some(problem) = &node.problem {
        return vec![Line::from(format!(" {problem}")).red()];
    }
    let writer = match (node.hears_writer, node.silent_ms) {
        (Some(true), _) => "writer connected".to_string(),
        (_, Some(silent)) => format!("no writer heartbeat for {} ms", grouped(silent)),
        _ => String::new(),
    };
    let history = node.history.as_ref().map(|epoch| epoch.counter);
    vec![
        Line::from(format!(
            " {writer}; {} records; {} queued for disk",
            number(node.records),
            node.waiting_bytes.map_or("-".into(), bytes),
        )),
        Line::from(format!(
            " history: epoch {}, ranges {}; VDL {}; all versions above LSN {}",
            number(history),
            number(node.history_ranges),
            number(node.vdl),
            number(node.base),
        )),
    ]
}

/// Returns the lines below the node details, with repairs first.
fn remarks(status: &ClusterStatus) -> Vec<Line<'static>> {
    let repair = |repair: &RepairStatus| {
        let RepairStatus { group, old, new, scl, target } = repair;
        let has = scl.min(target).saturating_mul(20).checked_div(*target).unwrap_or(20);
        let (scl, target) = (grouped(*scl.min(target)), grouped(*target));
        let text = format!(" replacing {old} with {new} in group {group}: ");
        Line::from(vec![text.into(), bar(has, 20).yellow(), format!(" {scl} of {target}").into()])
    };
    let mut lines: Vec<Line<'static>> = status.repairs.iter().map(repair).collect();
    if status.repairs_paused {
        let text = " Automatic repair is paused: `quorate repair --resume` resumes it";
        lines.push(Line::from(hints::complete(text)).yellow());
    }
    // The node table shows the first group.
    for group in status.writer.groups.iter().skip(1).filter(|group| group.up < group.segments) {
        let text =
            format!(" group {}: {} of {} segments up", group.group, group.up, group.segments);
        lines.push(Line::from(text).yellow());
    }
    for other in &status.others {
        let state = other.problem.as_deref().unwrap_or("ready to take over");
        lines.push(Line::from(format!(
            " {} at {}: {state}",
            other.name,
            hosts::display(other.address)
        )));
    }
    lines
}

const fn color(severity: Severity) -> Color {
    match severity {
        Severity::Good => Color::Green,
        Severity::Warn => Color::Yellow,
        Severity::Bad => Color::Red,
    }
}

fn headed(name: String) -> Block<'static> {
    Block::new().borders(Borders::TOP).border_style(Style::new().dim()).title(name.not_dim())
}

fn bar(has: u64, width: u64) -> String {
    (0..width).map(|at| if at < has { '█' } else { '░' }).collect()
}

fn number(value: Option<u64>) -> String {
    value.map_or_else(|| "-".into(), grouped)
}

/// Formats a number with thousands separators.
fn grouped(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && digits.len().saturating_sub(index) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn bytes(value: u64) -> String {
    let mut units = ["B", "KiB", "MiB", "GiB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    let mut value = value;
    for next in units {
        // At most four digits.
        if value < 10_000 {
            break;
        }
        (value, unit) = (value >> 10, next);
    }
    format!("{value} {unit}")
}
