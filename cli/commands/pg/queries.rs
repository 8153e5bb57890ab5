//! `quorate pg queries`.

use clap::Args;
use quorate_api::route::Route;
use quorate_postgres::statements::{Costly, Running};
use quorate_status::queries::{Queries, ServerQueries};

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::ui::{print_result, table};

/// The most characters of a statement in a table.
const TEXT_WIDTH: usize = 100;

const NO_STATISTICS: &str = "To see the costliest statements, preload pg_stat_statements, and run \
    `CREATE EXTENSION pg_stat_statements` in the database postgres.";

/// Show the running, the blocked and the costliest statements of every server.
///
/// The costliest ones need the extension pg_stat_statements in the database `postgres`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg queries
Cancel one: quorate pg psql --on reader1 -c 'select pg_cancel_backend(PID)'")]
pub(super) struct PgQueries {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON, with longer texts
    #[arg(long)]
    json: bool,
}

impl PgQueries {
    pub(super) fn execute(self) -> Outcome {
        let queries: Queries = self.cluster.select()?.session()?.query(Route::Queries)?;
        print_result(self.json, &queries, &render(&queries))
    }
}

/// Returns `text` on one line, without anything that a terminal would interpret.
fn plain(text: &str) -> String {
    let words = text.split(|own: char| own.is_whitespace() || own.is_control());
    let line = Vec::from_iter(words.filter(|word| !word.is_empty())).join(" ");
    match line.char_indices().nth(TEXT_WIDTH) {
        Some((end, _)) => format!("{}...", line.split_at(end).0),
        None => line,
    }
}

/// Returns the tables of `queries`.
pub(crate) fn render(Queries { servers }: &Queries) -> String {
    let text = |query: &Option<String>| plain(query.as_deref().unwrap_or_default());
    let session = |name: &str, own: &Running| {
        let blockers = Vec::from_iter(own.blocked_by.iter().map(u32::to_string)).join(",");
        let state =
            if blockers.is_empty() { &own.state } else { &format!("blocked by {blockers}") };
        let (time, user) = (format!("{:.1} s", own.seconds), plain(&own.user));
        let database = plain(&own.database);
        [name.into(), own.pid.to_string(), user, database, state.clone(), time, text(&own.query)]
    };
    let statement = |name: &str, own: &Costly| {
        let total = format!("{:.1} s", own.total_ms / 1000.0);
        let mean = format!("{:.1} ms", own.total_ms / own.calls.max(1) as f64);
        [name.into(), plain(&own.database), own.calls.to_string(), total, mean, text(&own.query)]
    };
    let (mut running, mut costliest, mut parts) = (Vec::new(), Vec::new(), Vec::new());
    for ServerQueries { name, problem, statements } in servers {
        running.extend(statements.running.iter().map(|own| session(name, own)));
        costliest.extend(statements.costliest.iter().flatten().map(|own| statement(name, own)));
        parts.extend(problem.iter().map(|problem| format!("{name} is not listed: {problem}")));
    }
    let headings = ["server", ">pid", "user", "database", "state", ">for", "statement"];
    parts.push(match running.is_empty() {
        true if servers.iter().all(|own| own.problem.is_some()) => return parts.join("\n\n"),
        true if !parts.is_empty() => "No statement is running on the other servers.".into(),
        true => "No statement is running.".into(),
        false => format!("Running:\n{}", table::render(headings, running)),
    });
    if !costliest.is_empty() {
        let headings = ["server", "database", ">calls", ">total", ">mean", "statement"];
        parts.push(format!("Costliest:\n{}", table::render(headings, costliest)));
    } else if servers.iter().any(|own| own.problem.is_none() && own.statements.costliest.is_none())
    {
        parts.push(NO_STATISTICS.into());
    }
    parts.join("\n\n")
}
