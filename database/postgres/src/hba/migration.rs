//! Rewrites rules that were written for a server that saw every client of an endpoint as `local`.
//!
//! Such an endpoint admitted a client whose first `local` line asked for a password, and required
//! TLS of other machines. The `host` lines were dormant, except at a direct port. So:
//!
//! 1. Each dormant line is narrowed to the clients and the methods of the `local` lines.
//! 2. The `local` lines are repeated as `host` lines, for the clients that no other line matches.
//!
//! Where the clients of two lines cannot be compared, the result admits fewer, and never more.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use super::rule::{Common, Rule};
use super::syntax::{self, Configuration, Line};
use crate::import::access::END_RULE;
use crate::internal_role::{NO_TCP, ROLE};

/// The comment above the added lines. Rules that have it need no migration.
pub(super) const HEADER: &str = "# Migrated by Quorate: the host lines apply to the endpoints.";

const DISABLED: &str = "# Disabled by Quorate: ";

const LOCALHOST: &str = "127.0.0.1/32";

/// Where clients could reach the last server.
#[derive(Clone, Debug, Default)]
pub(super) struct Exposure {
    /// The addresses of its direct port.
    pub(super) direct: Vec<IpAddr>,
    /// Which other machines the endpoints admit, if they listen for any.
    pub(super) remote: Option<AddressLimits>,
}

/// The address rules of the endpoints, as ranges in CIDR notation.
#[derive(Clone, Debug, Default)]
pub struct AddressLimits {
    /// If not empty, only these are admitted.
    pub allow: Vec<String>,
    /// These are refused.
    pub deny: Vec<String>,
}

/// What has to be written.
#[derive(Debug, Default)]
pub(super) struct Migration {
    /// The new contents of files. The main one is last.
    pub(super) files: Vec<(PathBuf, Vec<u8>)>,
    /// What changes, for the operator.
    pub(super) changes: Vec<String>,
    /// Why the files cannot be used.
    pub(super) problem: Option<String>,
}

pub(super) fn plan(configuration: &Configuration, exposure: &Exposure) -> Migration {
    let Configuration { path, texts, lines } = configuration;
    let mut migration = Migration::default();
    let main = texts.get(path).map_or("", String::as_str);
    if main.lines().any(|line| line.trim_end() == HEADER) {
        return migration;
    }
    let rules = lines.iter().filter_map(|line| Some((line, Rule::parse(&line.fields)?)));
    let (local, mut host): (Vec<_>, Vec<_>) = rules.partition(|(_, rule)| rule.kind == "local");
    let is_foreign = |line: &Line| line.path.parent() != path.parent();
    let has_list =
        |rule: &Rule| rule.databases.iter().chain(&rule.users).any(|it| it.starts_with('@'));
    if local.iter().any(|(_, rule)| has_list(rule)) && lines.iter().any(is_foreign) {
        migration.problem = Some("a `local` line names a file, and cannot be moved".into());
    }
    let local = admissions(local.into_iter().map(|(_, rule)| rule));

    // An import has ended its rules with a line of its own, which the clients must not reach.
    let end = main.find(END_RULE).unwrap_or(main.len());
    let is_end = |(line, _): &(&Line, _)| line.path == *path && line.range.start >= end;
    host.truncate(host.iter().position(is_end).unwrap_or(usize::MAX));

    let mut edits: BTreeMap<&PathBuf, BTreeMap<usize, (usize, String)>> = BTreeMap::new();
    let mut earlier = Vec::new();
    for (line, rule) in host {
        let name = line.path.file_name().unwrap_or_default().display();
        let place = format!("line {} of {name}, `{}`,", line.number, rule.summary());
        let narrowed = narrow(&rule, &local, &exposure.direct);
        if narrowed != [rule.clone()] {
            let old = texts.get(&line.path).and_then(|text| text.get(line.range.clone()));
            let old = old.unwrap_or_default().lines();
            // A backslash would continue the comment into the next line.
            let old =
                old.map(|part| format!("{DISABLED}{}\n", part.trim_end_matches(['\\', '\r'])));
            let text = old.chain(narrowed.iter().map(|rule| format!("{rule}\n"))).collect();
            edits.entry(&line.path).or_default().insert(line.range.start, (line.range.end, text));
            let instead = if narrowed.is_empty() { "" } else { ". In its place: " };
            migration.changes.push(format!(
                "{place} would change who can log in, and is disabled{instead}{}",
                summaries(&narrowed)
            ));
        } else if !is_expected(&rule, &local) {
            migration.changes.push(format!("{place} now applies to the endpoints"));
        }
        earlier.extend(narrowed);
    }

    let mut added = repeat(&local, exposure);
    added.retain(|rule| !earlier.contains(rule));
    if !added.is_empty() {
        let added = summaries(&added);
        migration.changes.push(format!("added, so that clients keep their access: {added}"));
    }
    let added = String::from_iter(added.iter().map(|rule| format!("{rule}\n")));
    // The last line may lack its newline, or end with a backslash.
    let block = format!("\n\n{HEADER}\n{added}");
    edits.entry(path).or_default().insert(end, (end, block));

    for (file, edits) in edits {
        let mut text = texts.get(file).cloned().unwrap_or_default();
        for (start, (end, new)) in edits.into_iter().rev() {
            text.replace_range(start..end, &new);
        }
        migration.files.push((file.clone(), syntax::encode(&text)));
    }
    migration.files.sort_by_key(|(file, _)| file == path);
    migration
}

fn summaries(rules: &[Rule]) -> String {
    Vec::from_iter(rules.iter().map(|rule| format!("`{}`", rule.summary()))).join(", ")
}

/// Returns whether `rule` is as `initdb` writes it, and so is not meant to exclude a client.
fn is_default(rule: &Rule) -> bool {
    let is_general = rule.kind == "host" && rule.users == ["all"] && rule.options.is_empty();
    is_general && rule.is_only_loopback() && rule.method == "scram-sha-256"
}

/// Returns whether a rule that is kept changes nothing for the clients of the endpoints.
fn is_expected(rule: &Rule, local: &[Rule]) -> bool {
    NO_TCP.contains(&rule.to_string().as_str())
        || (is_default(rule) && local.iter().all(|old| old.method == rule.method))
}

/// Returns what the `local` rules have meant for the clients of an endpoint.
fn admissions(local: impl Iterator<Item = Rule>) -> Vec<Rule> {
    let refuse_without_password = |rule: Rule| match rule.method.as_str() {
        "trust" | "peer" | "ident" => Rule { method: "reject".into(), options: Vec::new(), ..rule },
        _ => rule,
    };
    let local = local.filter(|rule| rule.users != [ROLE]).map(refuse_without_password);
    without_last_rejects(local.collect())
}

/// No later line admits their clients either.
fn without_last_rejects(mut rules: Vec<Rule>) -> Vec<Rule> {
    while rules.pop_if(|rule| rule.is_reject()).is_some() {}
    rules
}

/// Returns the rules that take the place of a `host` rule.
fn narrow(rule: &Rule, local: &[Rule], direct: &[IpAddr]) -> Vec<Rule> {
    let has_applied =
        |ip: &IpAddr| rule.has_family_of(*ip) && (!ip.is_loopback() || rule.is_only_loopback());
    if rule.is_reject() || direct.iter().any(has_applied) {
        // `md5` takes SCRAM passwords too, so putting it first refuses no direct client.
        let mut rules = if is_default(rule) { intersect(rule, local) } else { Vec::new() };
        if rules.iter().any(|new| new.method != "md5" && new.method != rule.method) {
            rules.clear();
        }
        rules.extend((!rules.contains(rule)).then(|| rule.clone()));
        return rules;
    }
    let allows_plain = ["host", "hostnossl", "hostnogssenc"].contains(&rule.kind.as_str());
    let allows_tls = ["host", "hostssl", "hostnogssenc"].contains(&rule.kind.as_str());
    if rule.is_only_loopback() {
        return if allows_plain || allows_tls { intersect(rule, local) } else { Vec::new() };
    }
    let mut rules = Vec::new();
    if rule.has_localhost() && !direct.is_empty() {
        rules.push(rule.at(&rule.kind, LOCALHOST));
    } else if rule.has_localhost() && allows_plain {
        rules.extend(intersect(&rule.at(&rule.kind, LOCALHOST), local));
    }
    if allows_tls {
        rules.extend(intersect(&rule.at("hostssl", &rule.address), local));
    }
    rules
}

/// Returns rules that decide as the `local` ones do, for the clients of `rule` alone.
fn intersect(rule: &Rule, local: &[Rule]) -> Vec<Rule> {
    let overlaps = |one: &Rule, other: &Rule| !one.common(other).iter().any(Common::is_empty);
    let mut rules = Vec::new();
    // The admitting rules that may have decided for some of the remaining clients.
    let mut skipped: Vec<&Rule> = Vec::new();
    for (index, old) in local.iter().enumerate().filter(|(_, old)| overlaps(rule, old)) {
        let common = rule.common(old);
        let is_exact = !common.contains(&Common::Unknown);
        let [databases, users] = common;
        let field = |common, wider: &Vec<String>| match common {
            Common::Exactly(field) => field,
            Common::Unknown => wider.clone(),
        };
        let is_stricter = !old.is_reject() && !is_default(rule) && rule.is_as_strict_as(old);
        let decider = if is_stricter { rule } else { old };
        let new = Rule {
            databases: field(databases, &old.databases),
            users: field(users, &old.users),
            ..decider.at(&rule.kind, &rule.address)
        };
        if old.is_reject() {
            let mut admitting = local.iter().take(index).filter(|other| !other.is_reject());
            let is_unsure = !is_exact || !skipped.is_empty();
            if is_unsure && admitting.any(|other| overlaps(other, &new)) {
                break;
            }
        } else if !is_exact {
            skipped.push(old);
            continue;
        } else if skipped.iter().any(|other| overlaps(other, &new) && !new.is_as_strict_as(other)) {
            break;
        }
        let is_last = (&new.databases, &new.users) == (&rule.databases, &rule.users);
        rules.push(new);
        if is_last {
            break;
        }
    }
    without_last_rejects(rules)
}

/// Returns the `local` rules as `host` rules.
fn repeat(local: &[Rule], exposure: &Exposure) -> Vec<Rule> {
    let at = |kind: &'static str, address: &str| {
        Vec::from_iter(local.iter().map(|rule| rule.at(kind, address)))
    };
    let mut rules = at("host", LOCALHOST);
    // The new rules also apply to a direct port, which does not check the address rules.
    if exposure.direct.iter().all(IpAddr::is_loopback) {
        rules.extend(at("hostssl", "all"));
    } else if let Some(AddressLimits { allow, deny }) = &exposure.remote {
        let reject = |range| syntax::fields(&format!("host all,replication all {range} reject"));
        rules.extend(deny.iter().filter_map(|range| Rule::parse(&reject(range))));
        rules.extend(allow.iter().flat_map(|range| at("hostssl", range)));
        rules.extend(allow.is_empty().then(|| at("hostssl", "all")).into_iter().flatten());
    }
    rules
}

#[cfg(test)]
mod tests;
