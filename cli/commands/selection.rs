//! Checks and names the cluster that a command is about to act on, before any command runs.

use std::io::{self, IsTerminal};
use std::path::{self, Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use quorate_backup::settings::Location;
use quorate_spec::bail;
use quorate_spec::locate::Target;
use quorate_spec::regions::RegionList;
use quorate_supervisor::config::ClusterConfig;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::WriterFile;

use super::args::{CONFIG_VARIABLE, Cluster, DirArgs};
use crate::ui::{hints, notice};

/// The commands that destroy nothing and interrupt no client. Every other command first names its
/// cluster, so a new one does that by default.
const UNANNOUNCED: [&str; 17] = [
    "backup list",
    "backup restore",
    "backup verify",
    "cat",
    "logs",
    "members",
    "pg clone",
    "pg import status",
    "pg reader list",
    "pg reader run",
    "pg start",
    "pg status",
    "read",
    "region status",
    "status",
    "top",
    "up",
];

/// The commands that cannot act on a cluster of several machines through its `quorate.toml`.
const LOCAL: [&str; 9] =
    ["backtrack", "cat", "certify", "cleanup", "down", "load", "mount", "read", "write"];

/// The commands that start processes in a directory, and never use another cluster.
const STARTING: [&str; 2] = ["pg reader run", "up"];

/// The commands whose options are all for a local cluster, apart from `--config` and `--json`.
const LOCAL_OPTIONS: [&str; 2] = ["pg init", "pg start"];

/// The commands that involve two clusters, so that a hint may be about either.
const TWO_CLUSTERS: [&str; 3] = ["backup restore", "pg clone", "region add"];

/// The innermost subcommand of a command line.
struct Invocation<'a> {
    /// Such as `pg import finish`.
    name: String,
    definition: &'a Command,
    matches: &'a ArgMatches,
}

/// Refuses a command that cannot act on the selected cluster, makes hints name that cluster, and
/// prints it to stderr unless the command is harmless.
pub(crate) fn prepare(definition: &Command, matches: &ArgMatches) -> crate::Outcome {
    let invocation = Invocation::of(definition, matches);
    let Invocation { name, definition, matches } = &invocation;
    let is = |list: &[&str]| list.contains(&&**name);
    let has_cluster =
        definition.get_groups().any(|it| Some(it.get_id()) == DirArgs::group_id().as_ref());
    // With `--volume`, `quorate certify` uses no cluster.
    if !has_cluster || invocation.is_given("volume") {
        return Ok(());
    }
    let config = invocation.value::<PathBuf>("config");
    let mut target = DirArgs::from_arg_matches(matches)?.target(config.map(PathBuf::as_path));
    target.config.take_if(|_| is(&STARTING));
    hints::select(&target, !is(&TWO_CLUSTERS));
    if let Some(repository) = invocation.value::<Location>("from") {
        if !is(&UNANNOUNCED) {
            notice(&format!("repository {repository}"));
        }
        return Ok(());
    }
    let origin = match target.config.is_some() && config.is_none() {
        true => format!(", from {CONFIG_VARIABLE}"),
        false => String::new(),
    };
    if let Some(path) = &target.config
        && let Some(what) = invocation.local_part(path)
    {
        let hint = match &**name {
            "down" => ". On several machines, use `quorate pg stop`, or stop each service",
            _ => "",
        };
        bail!(Invalid, "{what} is only for a local cluster, but {} is selected{origin}",
            path.display(); "select a local cluster with `--dir`{hint}");
    }
    // Scripts expect only psql's output from it.
    let is_scripted_psql = name == "pg psql" && !io::stderr().is_terminal();
    // Without a cluster, the command itself reports that.
    if !is(&UNANNOUNCED)
        && !is_scripted_psql
        && let Some(cluster) = describe(&target)
    {
        notice(&format!("{cluster}{origin}"));
    }
    Ok(())
}

impl<'a> Invocation<'a> {
    fn of(mut definition: &'a Command, mut matches: &'a ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, inner)) = matches.subcommand()
            && let Some(subcommand) = definition.find_subcommand(name)
        {
            names.push(name);
            (definition, matches) = (subcommand, inner);
        }
        Self { name: names.join(" "), definition, matches }
    }

    fn value<T: Clone + Send + Sync + 'static>(&self, id: &str) -> Option<&'a T> {
        self.matches.try_get_one(id).ok().flatten()
    }

    fn has(&self, id: &str) -> bool {
        self.definition.get_arguments().any(|argument| argument.get_id() == id)
    }

    fn is_given(&self, id: &str) -> bool {
        self.has(id) && self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    /// Returns the command or the option that cannot apply to the cluster of the file `config`.
    fn local_part(&self, config: &Path) -> Option<String> {
        if LOCAL.contains(&&*self.name) {
            let is_writer = self.has("config") && !ClusterConfig::is_at(config);
            return (!is_writer).then(|| format!("`{}`", self.name));
        }
        let given =
            self.definition.get_arguments().filter(|it| self.is_given(it.get_id().as_str()));
        let option =
            given.filter_map(|it| it.get_long()).find(|it| !["config", "json"].contains(it));
        option.filter(|_| LOCAL_OPTIONS.contains(&&*self.name)).map(|it| format!("`--{it}`"))
    }
}

/// Returns the name of a cluster, which is its volume's ID, and its place. It reads only local
/// files, so that it works while the cluster is down.
fn describe(target: &Target) -> Option<String> {
    let place = path::absolute(target.config.as_ref().unwrap_or(&target.dir.directory)).ok()?;
    let shown = place.display();
    Some(match Cluster::of_target(target).ok()? {
        Some(Cluster::Local(_)) => {
            let volume = ClusterFile::load(&place).ok()??.volume;
            let regions = RegionList::load(&place).unwrap_or_default().regions;
            let own = regions.into_iter().find(|region| region.volume == volume);
            let region = own.map(|own| format!(" (region {})", own.name)).unwrap_or_default();
            format!("cluster {volume}{region} in {shown}")
        }
        Some(Cluster::Machines(config)) => {
            let hosts = Vec::from_iter(config.machines.iter().map(|it| it.host.to_string()));
            format!("cluster {} on {} ({shown})", config.volume, hosts.join(", "))
        }
        None => {
            let (config, listen) = WriterFile::load(&place).ok()?;
            let writer = quorate_runtime::hosts::display(listen);
            format!("cluster {} with a writer at {writer} ({shown})", config.volume)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_name_only_commands_that_select_a_cluster() {
        let root = crate::commands::definition();
        for name in [&UNANNOUNCED[..], &LOCAL, &STARTING, &LOCAL_OPTIONS, &TWO_CLUSTERS].concat() {
            let command = name.split(' ').try_fold(&root, |it, word| it.find_subcommand(word));
            let mut groups = command.into_iter().flat_map(Command::get_groups);
            assert!(groups.any(|it| Some(it.get_id().clone()) == DirArgs::group_id()), "{name}");
        }
    }
}
