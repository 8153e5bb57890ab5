//! Compares two configurations key by key.

use std::collections::{BTreeMap, BTreeSet};

use quorate_operations::apply::{Action, Change};
use quorate_runtime::redaction::redact;
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::postgresql::flatten;
use quorate_spec::{Result, bail};
use toml::Table;

use crate::config::{ClusterConfig, Storage};

/// The keys that apply without a restart.
const LIVE: [&str; 3] = ["allow", "deny", "client_names"];

/// Returns the values that a supervisor runs with, however the file spells them.
fn values(config: &ClusterConfig) -> Result<BTreeMap<String, String>> {
    let database = DatabaseSettings { postgresql: None, ..config.database.clone() };
    let database = flatten(Table::try_from(database)?).into_iter();
    let mut values = BTreeMap::from_iter(database.map(|(key, value)| (key, value.to_string())));
    let Storage { scrub_seconds, memory_mib, .. } = config.storage;
    let others = [
        ("client_names", Some(format!("{:?}", config.client_names))),
        ("repair.replace_after", Some(format!("{:?}", config.repair.grace.unreachable))),
        ("storage.backtrack_window_lsns", Some(config.backtrack_window_lsns().to_string())),
        ("storage.memory_mib", memory_mib.map(|limit| limit.to_string())),
        ("storage.scrub_seconds", scrub_seconds.map(|interval| interval.to_string())),
    ];
    values.extend(others.into_iter().filter_map(|(key, value)| Some((key.into(), value?))));
    for (index, machine) in config.machines.iter().enumerate() {
        let name = &machine.name;
        let mut words =
            vec![format!("number {} at {} in zone {}", index + 1, machine.host, machine.zone)];
        words.push(format!("nodes = {}, replicas = {}", machine.nodes, machine.replicas));
        words.push(match machine.is_writer {
            true => format!("priority = {}", machine.priority),
            false => "writer = false".into(),
        });
        words.extend(machine.listen.map(|address| format!("listen = {address}")));
        words.extend(config.repair.spares.contains(name).then(|| "spare".into()));
        words.extend(config.repair.optional.contains(name).then(|| "optional".into()));
        values.insert(format!("machine {name}"), words.join(", "));
    }
    Ok(values)
}

/// Returns how `new` differs from the `running` configuration. Fails if no rollout can change that.
pub(super) fn changes(running: &ClusterConfig, new: &ClusterConfig) -> Result<Vec<Change>> {
    if running.volume != new.volume {
        bail!(
            Invalid,
            "the file is for volume {}, and the cluster has {}",
            new.volume,
            running.volume
        );
    }
    if running.ports != new.ports || running.certificates != new.certificates {
        bail!(Refused, "`[ports]` and `certificates` cannot change while the cluster runs";
            "stop all machines, and install the bundle on each");
    }
    let (before, after) = (values(running)?, values(new)?);
    let keys = BTreeSet::from_iter(before.keys().chain(after.keys())).into_iter();
    let changes = keys.filter(|key| before.get(*key) != after.get(*key)).map(|key| Change {
        name: key.clone(),
        from: before.get(key).map(|value| redact(value)),
        to: after.get(key).map(|value| redact(value)),
        action: if LIVE.contains(&&**key) { Action::Reload } else { Action::RestartMachines },
    });
    Ok(changes.collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn compare(tables: &str, edit: fn(String) -> String) -> Result<Vec<(String, Action)>> {
        let machine =
            |name| format!("[[machine]]\nname = '{name}'\nhost = '{name}'\nzone = '{name}'\n");
        let text = format!("volume = 'f00d'\n{}", ["a", "b", "c"].map(machine).concat());
        let parse = |text: &str| ClusterConfig::parse("quorate.toml".as_ref(), text).unwrap();
        let changes = changes(&parse(&text), &parse(&(edit(text.clone()) + tables)))?;
        Ok(changes.into_iter().map(|change| (change.name, change.action)).collect())
    }

    #[test]
    fn only_a_changed_meaning_restarts_the_machines() {
        let same = |text| text;
        let spelled = "priority = 1\n[ports]\napi = 7443\n[database]\nmemory = 'auto'\n\
            [postgresql]\njit = false";
        assert_eq!(compare(spelled, same).unwrap(), []);
        assert_eq!(
            compare("[database]\ndeny = ['::1']", same).unwrap(),
            [("deny".into(), Action::Reload)]
        );
        for (tables, key) in [
            ("replicas = 1", "machine c"),
            ("[database]\nmemory = '1GB'", "memory"),
            ("[storage]\nscrub_seconds = 9", "storage.scrub_seconds"),
            ("[backup]\nurl = '/backup'", "backup.url"),
        ] {
            assert!(
                compare(tables, same).unwrap().contains(&(key.into(), Action::RestartMachines)),
                "{key}"
            );
        }
        assert!(compare("[ports]\napi = 1", same).is_err());
        assert!(compare("", |text| text.replace("f00d", "beef")).is_err());
    }
}
