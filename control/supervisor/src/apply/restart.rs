//! A machine's restart with a new configuration or a new program, and its way back.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;

use quorate_api::PEER_VERSION;
use quorate_operations::apply::{Action, Change, Files};
use quorate_plane::machine::Order;
use quorate_plane::rollout::State;
use quorate_runtime::state_file;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, bail};
use quorate_wire::wire::PROTOCOL_VERSION;

use super::bundle;
use crate::config::FILE;
use crate::context::Context;
use crate::readiness::Readiness;
use crate::supervisor::own_executable;

/// The file in the data directory that has the configuration from before a restart, until the
/// machine has started.
const PREVIOUS_FILE: &str = "restart-previous.toml";

/// The file that has why it has then returned to that.
const FAILURE_FILE: &str = "restart-failure.txt";

const RUNNING_PROGRAM: &str = "/proc/self/exe";

/// Returns the line of `quorate version` that must be the same for processes to work together.
#[must_use]
pub fn protocols() -> String {
    format!("protocols wire {PROTOCOL_VERSION}, machines {PEER_VERSION}")
}

fn has_old_program() -> Result<bool> {
    let installed = own_executable()?;
    let identity = |path: &Path| path.metadata().map(|file| (file.dev(), file.ino()));
    Ok(identity(&installed)? != identity(RUNNING_PROGRAM.as_ref())?
        && fs::read(installed)? != fs::read(RUNNING_PROGRAM)?)
}

/// Returns the change to a newly installed program. Fails unless that can join the running ones.
pub(super) fn new_program(files: &Files) -> Result<Option<Change>> {
    if !has_old_program()? {
        return Ok(None);
    }
    let program = own_executable()?;
    let version = Command::new(&program).arg("version").stdin(Stdio::null()).output();
    let version = String::from_utf8_lossy_owned(version.map_or_default(|output| output.stdout));
    if !version.lines().any(|line| line == protocols()) {
        bail!(Refused, "the newly installed {} cannot run beside this version", program.display();
            "stop all machines for this upgrade, as the manual's page on upgrading describes");
    }
    if let Some(text) = files.get(FILE) {
        let file = tempfile::Builder::new().suffix(".toml").tempfile()?;
        fs::write(&file, text)?;
        let mut check = Command::new(&program);
        let check = check.args(["preflight", "--config-only", "--config"]).arg(file.path());
        let output = check.stdin(Stdio::null()).output()?;
        if !output.status.success() {
            let cause = String::from_utf8_lossy(output.stderr.trim_ascii());
            bail!(Refused, "the newly installed {} refuses it: {cause}", program.display());
        }
    }
    Ok(Some(Change {
        name: "Quorate".into(),
        from: Some(env!("CARGO_PKG_VERSION").into()),
        to: version.split_whitespace().nth(1).map(Into::into),
        action: Action::RestartMachines,
    }))
}

pub(crate) fn state(context: &Context, files: &Files) -> Result<State> {
    let changes = bundle::changed_keys(context, files)?;
    let problem = match context.published.report().is_leaving {
        true => Some("it is shutting down".into()),
        false => Readiness::default().check(context).err().map(|error| error.cause),
    };
    Ok(State {
        process: context.process,
        has_old_configuration: changes.iter().any(|own| own.action == Action::RestartMachines),
        has_old_program: has_old_program()?,
        start_failure: state_file::load(&context.dir.directory.join(FAILURE_FILE))?,
        problem,
    })
}

/// Shuts this machine down in order, so that it starts again.
pub(super) fn begin(context: &Context) -> Result<()> {
    if !context.is_restarting.load(Ordering::SeqCst) && !context.published.report().is_leaving {
        let directory = &context.dir.directory;
        let _ = fs::remove_file(directory.join(FAILURE_FILE));
        state_file::store_private(&directory.join(PREVIOUS_FILE), &context.config.text)?;
        context.is_restarting.store(true, Ordering::SeqCst);
        context.order(Order::Leave);
    }
    Ok(())
}

/// Ends a restart, if this start of the machine in `directory` is one. After a `failure`, the
/// previous configuration returns to `config`: the machine could not learn of a rollback. Returns
/// whether it has.
pub(crate) fn conclude(directory: &Path, config: &Path, failure: Option<&Fault>) -> bool {
    let path = directory.join(PREVIOUS_FILE);
    let Ok(previous) = fs::read_to_string(&path) else { return false };
    let restore = |failure: &Fault| -> Result<()> {
        tracing::error!(%failure, "returning to the previous configuration");
        state_file::store_private(&directory.join(FAILURE_FILE), &failure.cause)?;
        bundle::replace(config, &previous)
    };
    let is_restored = failure.is_some_and(|failure| restore(failure).is_ok());
    fs::remove_file(path).is_ok() && is_restored
}
