//! What the releases recorded in `tests/golden/`, and the comparison of observed output with it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Output;
use std::{env, fs};

use serde_json::Value;

use super::{PROGRAM, repository, require};

/// Names a commit. The tests then run its binary, and write its golden files.
const RECORD: &str = "QUORATE_TEST_RECORD";

/// JSON keys whose string values come from a fixed set, so that scripts compare them.
const ENUMERATED: &[&str] = &["event", "mood", "role", "state", "tier", "verdict", "zone"];

/// JSON objects whose keys are results of a run, and not field names.
const MAPS: &[&str] = &["$.faults", "$.hopeless"];

/// Facts that are not recorded: these values are null outside a Git checkout, or most of the time.
const INCIDENTAL: &[&str] = &["$.commit string", "problem string"];

/// Returns the binary whose output is observed.
pub(crate) fn program() -> PathBuf {
    match env::var_os(RECORD) {
        Some(_) => require::variable("QUORATE_TEST_RELEASED").into(),
        None => PROGRAM.into(),
    }
}

/// Returns the directories of the releases that have the file `name`. There must be one.
pub(crate) fn releases_with(name: &str) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(repository().join("tests/golden")).unwrap();
    let mut releases: BTreeSet<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    releases.retain(|release| release.join(name).exists());
    assert!(!releases.is_empty(), "no release has {name}");
    releases
}

/// Returns the contents of each release's file `name`.
pub(crate) fn golden(name: &str) -> Vec<String> {
    let releases = releases_with(name).into_iter();
    releases.map(|release| fs::read_to_string(release.join(name)).unwrap()).collect()
}

/// Pairs of a source, such as a command or a route, and a fact about its output.
type Facts = BTreeSet<(String, String)>;

/// A golden file has a line for each source, then an indented line for each of its facts.
fn parse(golden: &str) -> Facts {
    let mut source = "";
    let mut facts = Facts::new();
    for line in golden.lines() {
        if let Some(fact) = line.strip_prefix("    ") {
            facts.insert((source.into(), fact.into()));
        } else {
            source = line;
        }
    }
    assert!(!facts.is_empty(), "a golden file is empty");
    facts
}

fn render(facts: &Facts) -> String {
    let mut previous = None;
    let mut text = String::new();
    for (source, fact) in facts {
        if previous.replace(source) != Some(source) {
            text += &format!("{source}\n");
        }
        text += &format!("    {fact}\n");
    }
    text
}

/// The exit codes, JSON fields, routes and metrics that a test has observed.
#[derive(Default)]
pub(crate) struct Interface {
    facts: Facts,
}

impl Interface {
    fn add(&mut self, source: &str, fact: String) {
        self.facts.insert((source.into(), fact));
    }

    /// Records the path and type of every value in `value`. A null shows only that its key exists.
    pub(crate) fn json(&mut self, source: &str, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => "",
            Value::Bool(_) => " boolean",
            Value::Number(number) if number.is_f64() => " float",
            Value::Number(_) => " integer",
            Value::String(string) => {
                if ENUMERATED.iter().any(|key| path.ends_with(&format!(".{key}"))) {
                    self.add(source, format!("{path} = {string}"));
                }
                " string"
            }
            Value::Array(items) => {
                items.iter().for_each(|item| self.json(source, &format!("{path}[]"), item));
                " array"
            }
            Value::Object(_) if MAPS.contains(&path) => " object",
            Value::Object(fields) => {
                for (key, field) in fields {
                    self.json(source, &format!("{path}.{key}"), field);
                }
                " object"
            }
        };
        self.add(source, path.into());
        self.add(source, format!("{path}{kind}"));
    }

    /// Records the exit code and the JSON of a command, and returns the last value.
    pub(crate) fn output(&mut self, command: &str, output: &Output) -> Value {
        let mut last = Value::Null;
        self.add(command, format!("exit {}", output.status.code().unwrap()));
        for value in serde_json::Deserializer::from_slice(&output.stdout).into_iter() {
            last = value.unwrap_or_else(|error| panic!("{command}: {error}"));
            self.json(command, "$", &last);
        }
        last
    }

    /// Records the status code of a response, and its JSON or its metrics.
    pub(crate) fn response(&mut self, route: &str, status: u16, body: &str) {
        self.add(route, format!("status {status}"));
        if route == "/metrics" {
            body.lines().for_each(|line| self.metric(line));
        } else if let Ok(value) = body.parse() {
            self.json(route, "$", &value);
        }
    }

    /// Records a metric's type or a sample's name and label names.
    fn metric(&mut self, line: &str) {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            self.add("/metrics", declaration.into());
        } else if !line.starts_with('#') {
            let name = line.split(['{', ' ']).next().unwrap();
            self.add("/metrics", name.into());
            for before in line.split("=\"").take(line.matches("=\"").count()) {
                let label = before.rsplit(['{', ',']).next().unwrap();
                self.add("/metrics", format!("{name} {{{label}}}"));
            }
        }
    }

    /// Checks that every fact in each release's file `name` was observed.
    pub(crate) fn check(self, name: &str) {
        if let Some(commit) = env::var_os(RECORD) {
            let file = repository().join("tests/golden").join(commit).join(name);
            // A further run removes the facts that depend on timing.
            let earlier = fs::read_to_string(&file).map(|text| parse(&text));
            let mut common = &self.facts & earlier.as_ref().unwrap_or(&self.facts);
            common.retain(|(_, fact)| !INCIDENTAL.iter().any(|ending| fact.ends_with(ending)));
            fs::write(file, render(&common)).unwrap();
        }
        let released: Facts = golden(name).iter().flat_map(|text| parse(text)).collect();
        let missing = render(&(&released - &self.facts));
        assert!(missing.is_empty(), "released output of {name} is missing:\n{missing}");
    }
}
