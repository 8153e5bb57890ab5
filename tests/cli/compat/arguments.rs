//! The released commands, flags and defaults.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Output;

use super::run_in;
use crate::support::directory;
use crate::support::released::golden;

/// The capacities of new clusters that were raised on purpose: the flag, its released default, and
/// its current one. The upgrade notes name each.
const RAISED_DEFAULTS: [(&str, &str, &str); 1] = [("--group-pages", "1048576", "8388608")];

/// The released values that are refused on purpose, because they were misread: the flag, the
/// value, and the argument that now means the same. The upgrade notes name each.
const MOVED_VALUES: [(&str, &str, &str); 2] = [
    ("--backtrack-window", "1", "--backtrack-window-lsns=1"),
    ("--backup-retention", "5m", "--backup-retention=5min"),
];

/// The released commands that were removed on purpose. The changelog names the successor of each.
const REMOVED_COMMANDS: [&str; 1] = ["quorate bench scale"];

/// Probes the argument parser of one command without running the command.
///
/// The parser rejects an unknown flag or an invalid value before it reaches a final `--help`. The
/// probes therefore see hidden aliases, and do not depend on the wording of the help.
struct Parser<'a> {
    directory: &'a Path,
    path: Vec<&'a str>,
    help: String,
    /// Valid values for the positional arguments that were checked so far.
    positionals: Vec<&'a str>,
}

impl<'a> Parser<'a> {
    fn new(directory: &'a Path, path: Vec<&'a str>) -> Self {
        let mut parser = Self { directory, path, help: String::new(), positionals: Vec::new() };
        parser.help = String::from_utf8(parser.probe(&[]).stdout).unwrap();
        parser
    }

    fn probe(&self, arguments: &[&str]) -> Output {
        run_in(self.directory, &[&self.path, arguments, &["--help"]].concat())
    }

    fn accepts(&self, arguments: &[&str]) -> bool {
        self.probe(arguments).status.success()
    }

    /// Counts the required arguments and groups in the usage line.
    fn required(&self) -> Option<usize> {
        let usage = self.help.lines().find(|line| line.starts_with("Usage:"))?;
        let (mut depth, mut count) = (0, 0);
        for character in usage.chars() {
            count += usize::from(character == '<' && depth == 0);
            depth += i32::from("<[".contains(character)) - i32::from(">]".contains(character));
        }
        Some(count)
    }

    /// Returns the help entry of a flag that takes a value, or of the flag that it is an alias of.
    fn entry(&self, flag: &str) -> String {
        // The error for a missing value names the flag by its current name.
        let error = String::from_utf8(self.probe(&[flag]).stderr).unwrap();
        let is_name = |word: &&str| word.starts_with("--") && *word != "--help";
        let name = error.split(['\'', ' ']).find(is_name).unwrap_or(flag);
        let is_heading = |line: &str| {
            let indent = line.len() - line.trim_start().len();
            indent <= 6 && line.trim_start().starts_with('-')
        };
        let is_own = |line: &str| line.split_whitespace().take(2).any(|word| word == name);
        let mut lines = self.help.lines().skip_while(|line| !(is_heading(line) && is_own(line)));
        let heading = lines.next();
        let body =
            lines.take_while(|line| !is_heading(line) && !line.starts_with(char::is_alphabetic));
        heading
            .into_iter()
            .chain(body)
            .flat_map(str::split_whitespace)
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Checks one property, as `commands.txt` spells it, of the flag or positional `name`.
    fn has(&self, name: &str, property: &str, sample: &str) -> bool {
        let is_flag = name.starts_with("--");
        match property.split_once('=').unwrap_or((property, "")) {
            ("switch", _) => self.accepts(&[name]),
            ("short", short) => self.accepts(&[short]),
            ("value", value) if is_flag => {
                let is_accepted = self.accepts(&[&format!("{name}={value}")]);
                match MOVED_VALUES.iter().find(|it| (it.0, it.1) == (name, value)) {
                    Some((_, _, successor)) => !is_accepted && self.accepts(&[successor]),
                    None => is_accepted,
                }
            }
            ("value", value) => self.accepts(&[&self.positionals[..], &[value]].concat()),
            ("multiple", _) if is_flag => self.accepts(&[name, sample, sample]),
            ("multiple", _) => self.accepts(&[&self.positionals[..], &[sample, sample]].concat()),
            ("env", variable) => self.entry(name).contains(&format!("[env: {variable}=")),
            ("default", default) => {
                let raised = RAISED_DEFAULTS.iter().find(|it| (it.0, it.1) == (name, default));
                let default = raised.map_or(default, |it| it.2);
                let entry = if is_flag { self.entry(name) } else { self.help.clone() };
                let entry = entry.replace(' ', ",");
                let shown = format!("[default:,{default}");
                entry.contains(&format!("{shown}]")) || entry.contains(&format!("{shown},,"))
            }
            _ => panic!("unknown property {property} of {name}"),
        }
    }
}

/// `commands.txt` has a line for each command, then an indented line for each of its arguments.
#[test]
fn released_commands_and_flags_are_accepted() {
    let directory = directory("compat-flags");
    let golden = golden("commands.txt").concat();
    let mut parser = Parser::new(&directory, Vec::new());
    // The probes must be able to fail.
    assert!(!parser.accepts(&["no-such-command"]) && !parser.accepts(&["up", "--no-such-flag"]));
    assert!(!parser.accepts(&["up", "--port=text"]) && !parser.accepts(&["up", "--port"]));

    let mut broken = Vec::new();
    // The releases have most properties in common.
    let mut checked = BTreeSet::new();
    let mut is_removed = false;
    for line in golden.lines() {
        let heading = line.split_once(" required=");
        is_removed = heading.map_or(is_removed, |(command, _)| REMOVED_COMMANDS.contains(&command));
        if is_removed {
            continue;
        }
        if let Some((command, required)) = heading {
            parser = Parser::new(&directory, command.split(' ').skip(1).collect());
            if parser.required().is_none_or(|count| count > required.parse().unwrap()) {
                broken.push(format!("{command}: is missing, or requires more arguments"));
            }
            continue;
        }
        let mut words = line.split_whitespace();
        let name = words.next().unwrap();
        let sample = words.clone().find_map(|word| word.strip_prefix("value=")).unwrap_or("");
        let new = words.filter(|property| checked.insert((parser.path.clone(), name, *property)));
        for property in new.filter(|property| !parser.has(name, property, sample)) {
            broken.push(format!("quorate {} {name}: {property}", parser.path.join(" ")));
        }
        if name.starts_with('<') {
            parser.positionals.push(sample);
        }
    }
    assert!(broken.is_empty(), "released arguments changed:\n{}", broken.join("\n"));
}
