//! Checks a new configuration on every machine, and finds out what it changes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_instance::resets;
use quorate_operations::apply::{Action, ApplyReport, Change, Files, MAPS_FILE, RULES_FILE};
use quorate_postgres::configuration::edit::{Declared, Difference, Proposal};
use quorate_postgres::configuration::pending::{Pending, needs_restart};
use quorate_postgres::configuration::vetting;
use quorate_proxy::certificate::{CERTIFICATE_FILE, has_names, is_users_own};
use quorate_runtime::redaction::redact;
use quorate_runtime::tls::FOLDER;
use quorate_spec::database::PASSWORD_FILE;
use quorate_spec::regions::RegionRole;
use quorate_spec::{Result, bail};

use super::RESPONSE_TIMEOUT;
use super::bundle::{self, Verdict};
use super::rollout::Rollout;
use crate::config::{ClusterConfig, on_machine};
use crate::context::Context;
use crate::halt::Halt;
use crate::inspection::Inspection;

/// The most changes that a report lists, and the most characters of a value. The journal keeps it.
const CHANGES_MAX: usize = 100;
const VALUE_CHARACTERS_MAX: usize = 200;

/// Returns the rollout of the `operation` that brings the cluster to `files`.
pub(super) fn make(context: &Context, files: &Files, operation: String) -> Result<Rollout> {
    let mut bundle = files.clone();
    let [rules, maps] = [RULES_FILE, MAPS_FILE].map(|name| bundle.remove(name));
    let is_rule = |line: &str| line.trim().chars().next().is_some_and(|first| first != '#');
    if rules.as_ref().is_some_and(|rules| !rules.lines().any(is_rule)) {
        bail!(Invalid, "{RULES_FILE} has no rule, so no client could connect";
            "start from the current rules, or remove the file to keep them");
    }
    let config = bundle::candidate(context, &bundle)?;
    let mut rollout = Rollout { operation, ..Rollout::default() };
    let verdicts = inspect_machines(context, &bundle, &mut rollout.report)?;
    rollout.changes_files = verdicts.values().any(|verdict| !verdict.changes.is_empty());
    note_certificate(&config, &bundle, &mut rollout.report);
    rollout.machines = (context.config.machines.iter().map(|own| own.name.clone()))
        .filter(|name| config.machine(name).is_ok())
        .collect();
    rollout.restarts_machines = needs(&rollout.report, Action::RestartMachines);
    rollout.previous.files = (bundle.keys())
        .filter_map(|name| Some((name.clone(), bundle::installed(context, name)?)))
        .collect();
    rollout.target.files = bundle;
    let settings = config.database.postgresql.as_ref().map(|settings| &settings.0);
    let declared = Declared { settings, rules: rules.as_deref(), maps: maps.as_deref() };
    rollout.sets_password = rollout.report.changes.iter().any(|own| own.name == PASSWORD_FILE);
    // A new database takes the file's, and a secondary region gets that of the primary one.
    let has_own_password =
        context.halt() == Some(Halt::Stopped) || context.dir.reports().is_importing();
    match lack_of_primary(context) {
        None => plan_postgres(context, declared, &verdicts, &mut rollout)?,
        Some(reason) if rollout.sets_password && has_own_password => {
            bail!(Refused, "the new password cannot be set, because {reason}. Nothing was changed";
                "repeat this once the database accepts writes");
        }
        Some(reason) => {
            if std::mem::take(&mut rollout.sets_password)
                || settings.is_some()
                || rules.or(maps).is_some()
            {
                rollout
                    .report
                    .notes
                    .push(format!("the database is left as it is, because {reason}"));
            }
        }
    }
    check_restarts(context, &rollout)?;
    abridge(&mut rollout.report);
    rollout.begin();
    Ok(rollout)
}

/// Adds what clients need for a new certificate of the user's own.
fn note_certificate(config: &ClusterConfig, bundle: &Files, report: &mut ApplyReport) {
    let name = format!("{FOLDER}/{CERTIFICATE_FILE}");
    let is_new = report.changes.iter().any(|change| change.name == name);
    let Some(pem) = bundle.get(&name).filter(|pem| is_new && is_users_own(pem)) else { return };
    report.notes.push(format!(
        "clients must trust the authority of {CERTIFICATE_FILE}. For `quorate pg psql` and `pg \
         url`, set PGSSLROOTCERT to its file"
    ));
    let mut hosts = Vec::from_iter(config.machines.iter().map(|own| own.host.to_string()));
    hosts.retain(|host| !has_names(pem, std::slice::from_ref(host)));
    report.notes.extend((!hosts.is_empty()).then(|| {
        format!(
            "{CERTIFICATE_FILE} lacks the names {}, so clients cannot verify those machines",
            hosts.join(", ")
        )
    }));
}

fn needs(report: &ApplyReport, action: Action) -> bool {
    report.changes.iter().any(|change| change.action == action)
}

/// Returns why the cluster has no files of PostgreSQL to change, if so.
fn lack_of_primary(context: &Context) -> Option<&'static str> {
    let reports = context.dir.reports();
    let is_secondary = reports
        .region()
        .map_or(context.config.database.secondary, |region| region.role != RegionRole::Primary);
    if context.halt().is_some() {
        Some("PostgreSQL is not running")
    } else if is_secondary {
        Some("this is a secondary region")
    } else {
        reports.is_importing().then_some("an import is in progress")
    }
}

fn inspect_machines<'a>(
    context: &'a Context,
    bundle: &Files,
    report: &mut ApplyReport,
) -> Result<BTreeMap<&'a str, Verdict>> {
    let mut verdicts = BTreeMap::new();
    for name in context.config.machines.iter().map(|machine| &*machine.name) {
        if !context.is_reachable(name) {
            let note = format!("`{name}` is unreachable, and gets the files when it returns");
            report.notes.extend((!context.is_absent(name)).then_some(note));
            continue;
        }
        let verdict =
            Inspection::Bundle(bundle.clone()).ask_machine(context, name, RESPONSE_TIMEOUT);
        let verdict: Verdict = verdict.map_err(|error| error.context(bundle::cannot_use(name)))?;
        for change in verdict.changes.iter().chain(&verdict.program) {
            if !report.changes.contains(change) {
                report.changes.push(change.clone());
            }
        }
        let note =
            format!("`{name}` keeps its postgres.pem, which is not from Quorate's authority");
        report.notes.extend(verdict.keeps_certificate.then_some(note));
        verdicts.insert(name, verdict);
    }
    Ok(verdicts)
}

fn plan_postgres(
    context: &Context,
    declared: Declared<'_>,
    verdicts: &BTreeMap<&str, Verdict>,
    rollout: &mut Rollout,
) -> Result<()> {
    let Context { dir, config, .. } = context;
    let (reports, metadata) = (dir.reports(), context.metadata()?);
    let mount = dir.running()?.files_of(context.own_writer().0.name);
    if !context.is_in_charge() || !mount.join(quorate_postgres::DATA).exists() {
        bail!(Unavailable, "no writer has mounted the database"; "see `quorate status`");
    }
    let resets = resets::pending(&dir.directory);
    let system = reports.last_server().and_then(|own| Some(own.report.database.as_ref()?.system));
    let programs = bundle::programs(context)?;
    let proposal = Proposal::new(&programs, &mount, system.unwrap_or_default(), declared, &resets)?;
    rollout.changes_files |= !proposal.settings.is_empty() || !proposal.lines.is_empty();
    let report = &mut rollout.report;
    let primary = reports.primary().map(|primary| primary.server.address());
    let pending = match primary.as_ref().map(Pending::of).transpose() {
        Err(error) if error.is_server_full() => {
            if !proposal.edit.is_empty() || rollout.sets_password || rollout.restarts_machines {
                bail!(Unavailable, "the primary has no free connection. Nothing was changed";
                    "close some, or first apply only a `deny` for their address");
            }
            report.notes.push("PostgreSQL was not checked: it has no free connection".into());
            return Ok(());
        }
        pending => pending?,
    };
    let change = |Difference { name, from, to }, action| Change { name, from, to, action };
    for difference in proposal.settings {
        if let Some((primary, value)) = primary.as_ref().zip(difference.to.as_ref())
            && let Some(cause) = vetting::objection(primary, &difference.name, value)?
        {
            bail!(Invalid, "cannot set `{}`, so nothing was changed: {cause}", difference.name);
        }
        let restarts =
            primary.as_ref().map(|own| needs_restart(own, &difference.name)).transpose()?;
        let action = if restarts == Some(true) { Action::RestartPostgres } else { Action::Reload };
        report.changes.push(change(difference, action));
    }
    report.changes.extend(proposal.lines.into_iter().map(|line| change(line, Action::Reload)));
    if proposal.has_undeclared_settings {
        report.notes.push(
            "the settings of an earlier `[postgresql]` stay. An empty table removes them".into(),
        );
    }

    let has_server = |name: &str| {
        config.machine(name).is_ok_and(|machine| machine.runs_postgres())
            || metadata.replicas.iter().any(|replica| replica.machine == name)
    };
    let hosts = Vec::from_iter(verdicts.iter().filter(|(name, _)| has_server(name)));
    let installed = BTreeSet::from_iter(hosts.iter().map(|(_, verdict)| verdict.release.clone()));
    for name in pending.iter().flat_map(|pending| &pending.names) {
        if report.changes.iter().all(|change| change.name != *name) {
            let (name, action) = (name.clone(), Action::RestartPostgres);
            report.changes.push(Change { name, from: None, to: None, action });
        }
    }
    let replicas =
        metadata.replicas.iter().filter_map(|replica| reports.open_replica(&replica.name));
    let running = pending.into_iter().chain(replicas.flat_map(|own| Pending::of(&own.address())));
    let running = BTreeSet::from_iter(running.map(|server| server.release));
    match &*Vec::from_iter(installed) {
        [Some(release)] => {
            for old in running.into_iter().filter(|old| old != release) {
                rollout.release = Some(release.clone());
                let difference = Difference {
                    name: "PostgreSQL".into(),
                    from: Some(old),
                    to: Some(release.clone()),
                };
                report.changes.push(change(difference, Action::RestartPostgres));
            }
        }
        [] | [None] => {}
        [..] => {
            let versions = hosts.iter().map(|(name, verdict)| {
                format!("{} on `{name}`", verdict.release.as_deref().unwrap_or("none"))
            });
            let versions = Vec::from_iter(versions).join(", ");
            report.notes.push(format!(
                "no server restarts for PostgreSQL's version, because the machines have {versions}"
            ));
        }
    }

    rollout.has_postgres = true;
    rollout.restarts_postgres = needs(report, Action::RestartPostgres);
    if !proposal.edit.is_empty() || rollout.restarts_postgres || rollout.restarts_machines {
        for (name, _) in hosts {
            let trial = Inspection::Trial(proposal.trial.clone());
            if let Some::<String>(cause) = trial.ask_machine(context, name, RESPONSE_TIMEOUT)? {
                bail!(
                    Refused,
                    "PostgreSQL rejects the configuration{}, so nothing was changed: {cause}",
                    on_machine(name);
                    "the table `[postgresql]` is at the end of postgresql.conf, and Quorate's four \
                     lines precede your rules"
                );
            }
        }
    }
    (rollout.target.edit, rollout.previous.edit) = (proposal.edit, proposal.undo);
    Ok(())
}

/// Fails if a restart that the `rollout` needs would stop the database.
fn check_restarts(context: &Context, rollout: &Rollout) -> Result<()> {
    let config = &context.config;
    let mut restarting =
        rollout.report.changes.iter().filter(|own| own.action == Action::RestartMachines);
    if let Some(change) = restarting.next().filter(|_| context.is_alone()) {
        bail!(Refused,
            "a local cluster reads `{}` only when it starts, so nothing was changed", change.name;
            "run `{}`, and start it again", context.dir.command("down"));
    }
    let mut storage =
        config.machines.iter().filter(|own| own.nodes > 0 && rollout.restarts_machines);
    if let Some(machine) = storage.find(|machine| !context.is_reachable(&machine.name)) {
        bail!(Unavailable, "the change restarts the machines, which would stop all writes while \
            `{}` is unreachable. Nothing was changed", machine.name; "start it first");
    }
    let mut writers = config.writers().filter(|(machine, _)| context.is_reachable(&machine.name));
    if rollout.has_postgres
        && (rollout.restarts_postgres || rollout.restarts_machines)
        && writers.nth(1).is_none()
    {
        bail!(
            Refused,
            "the change needs a switchover, and there is no standby writer. Nothing was changed"
        );
    }
    Ok(())
}

fn abridge(report: &mut ApplyReport) {
    // Those that restart something stay.
    report.changes.sort_by_key(|change| std::cmp::Reverse(change.action));
    if let Some(further) = report.changes.len().checked_sub(CHANGES_MAX).filter(|count| *count > 0)
    {
        report.changes.truncate(CHANGES_MAX);
        report.notes.push(format!("{further} further changes are not listed"));
    }
    let values = report.changes.iter_mut().flat_map(|change| [&mut change.from, &mut change.to]);
    for value in values.flatten() {
        *value = redact(value).chars().take(VALUE_CHARACTERS_MAX).collect();
    }
}
