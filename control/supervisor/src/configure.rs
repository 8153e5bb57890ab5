//! Generates a cluster's configuration, its certificates and the bundles to copy to machines.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use quorate_operations::apply::{MAPS_FILE, RULES_FILE};
use quorate_operations::certificates;
use quorate_proxy::certificate::{CERTIFICATE_FILE, is_users_own};
use quorate_runtime::env::real::random;
use quorate_runtime::hosts::{self, Host};
use quorate_runtime::tls::{AUTHORITY_FILE, FOLDER, VALID_FOR};
use quorate_runtime::{state_file, user_file};
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, bail, fault};
use quorate_status::http::{StatusToken, TOKEN_FILE};
use quorate_volume::volume::BACKTRACK_WINDOW_LSNS;
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use toml::Table;

use crate::config::{ClusterConfig, FILE, parse};
use crate::growth;

/// The names of the two bundles.
pub(crate) const SERVER: &str = "server";
pub(crate) const OPERATOR: &str = "operator";

/// The file that names the last `quorate apply` whose changes a directory has.
pub(crate) const REVISION_FILE: &str = "revision";

/// The certificates of the machines. A supervisor uses the operator's for status and repair.
pub(crate) const SERVER_FILES: &[&str] =
    &[AUTHORITY_FILE, "node.pem", "writer.pem", "reader.pem", "operator.pem", CERTIFICATE_FILE];

/// A clone reads its pages with the reader's certificate.
const OPERATOR_FILES: &[&str] = &[AUTHORITY_FILE, "operator.pem", "reader.pem"];

/// A machine as given on the command line: `HOST` or `HOST=ZONE`.
#[derive(Clone, Debug)]
pub struct NewMachine {
    host: Host,
    zone: Option<String>,
}

impl FromStr for NewMachine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, zone) = text.split_once('=').map_or((text, None), |(it, at)| (it, Some(at)));
        let zone = zone.map(parse::name).transpose().map_err(|it| format!("invalid zone: {it}"))?;
        Ok(Self { host: host.parse()?, zone })
    }
}

/// What [`run`] has written.
#[derive(Debug)]
pub struct Configured {
    /// The configuration.
    pub config: ClusterConfig,
    /// The directory to install on every machine.
    pub server: PathBuf,
    /// The directory for those who run commands.
    pub operator: PathBuf,
}

/// Writes the file for `machines` in `directory`, or with none reads the file there. Then issues
/// the certificates, and writes the bundles. A new file lists the `client_names`.
pub fn run(
    directory: &Path,
    machines: &[NewMachine],
    client_names: &[String],
) -> Result<Configured> {
    run_from(directory, machines, client_names, None)
}

/// The same, for a cluster that may grow from the `local` one. That runs on the first machine.
pub fn run_from(
    directory: &Path,
    machines: &[NewMachine],
    client_names: &[String],
    local: Option<&Path>,
) -> Result<Configured> {
    let path = directory.join(FILE);
    let step = format!("cannot write to {}", directory.display());
    let failed = |error| Fault::of(&error).context(&step);
    if machines.is_empty() && !path.exists() {
        bail!(Invalid, "{} does not exist", path.display();
            "list the hosts of at least three machines");
    }
    if !machines.is_empty() {
        if path.exists() {
            bail!(Refused, "{} exists, and was not changed", path.display();
                "edit it and repeat this command without hosts, or choose another directory for a \
                new cluster");
        }
        let (volume, tables) = match local {
            Some(local) => inherit(local)?,
            None => (VolumeId::new(random()?), String::new()),
        };
        let text = generate(volume, machines, client_names, local.is_some())? + &tables;
        ClusterConfig::parse(&path, &text)
            .map_err(|it| fault!(Invalid, "nothing was written: {it}"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        local.map(|local| copy_secrets(local, directory)).transpose()?;
        state_file::store_private(&path, text.as_bytes()).map_err(failed)?;
    }
    let config = ClusterConfig::load(&path)?;
    config.check_backup_path(None)?;
    if let Some(name) = client_names.iter().find(|it| !config.client_names.contains(it)) {
        bail!(Invalid, "{} does not list {name}", path.display();
            "add it to `client_names` there, so that renewed certificates have it too");
    }
    keep_own_certificate(directory).map_err(failed)?;
    let names = if has_own_certificate(directory) { Vec::new() } else { endpoint_names(&config) };
    let folder = directory.join(FOLDER);
    certificates::issue(&folder, config.volume, &CertifiedRole::ALL, names, VALID_FOR)?;
    database::create_password(directory).map_err(failed)?;
    StatusToken::in_directories([directory]).provide().map_err(failed)?;
    let [server, operator] = write_bundles(directory).map_err(failed)?;
    Ok(Configured { config, server, operator })
}

/// Returns the names by which clients reach the endpoints.
pub(crate) fn endpoint_names(config: &ClusterConfig) -> Vec<String> {
    let hosts = config.machines.iter().map(|machine| machine.host.to_string());
    let names = hosts.chain(config.client_names.iter().cloned()).chain(["localhost".into()]);
    std::collections::BTreeSet::from_iter(names).into_iter().collect()
}

pub(crate) fn has_own_certificate(directory: &Path) -> bool {
    let pem = user_file::read(&directory.join(FOLDER).join(CERTIFICATE_FILE));
    pem.is_ok_and(|pem| is_users_own(&pem))
}

/// Takes over a certificate of the user's own from the bundle, unless `directory` has a later one.
pub(crate) fn keep_own_certificate(directory: &Path) -> std::io::Result<()> {
    let server = directory.join(SERVER);
    let [own, bundled] = [directory, &server].map(|path| path.join(FOLDER).join(CERTIFICATE_FILE));
    // Without a certificate, the user asks for one of Quorate's again.
    if own.exists()
        && has_own_certificate(&server)
        && (!has_own_certificate(directory) || is_edited_later(&bundled, &own))
    {
        state_file::store_private(&own, fs::read(bundled)?)?;
    }
    Ok(())
}

/// Returns whether the `copy` of a file differs from its `original`, and was written after it.
pub(crate) fn is_edited_later(copy: &Path, original: &Path) -> bool {
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    modified(copy) > modified(original) && fs::read(copy).ok() != fs::read(original).ok()
}

/// Returns whether both bundles have the file at `copy`, as after [`write_bundles`].
pub(crate) fn is_bundled(copy: &Path) -> bool {
    let read = |name| fs::read(copy.parent()?.with_file_name(name).join(copy.file_name()?)).ok();
    read(SERVER) == read(OPERATOR)
}

/// Returns the bundles for the machines and for operators, after it has brought them up to date.
pub(crate) fn write_bundles(directory: &Path) -> std::io::Result<[PathBuf; 2]> {
    Ok([bundle(directory, SERVER, SERVER_FILES)?, bundle(directory, OPERATOR, OPERATOR_FILES)?])
}

/// Returns the volume of the cluster in the directory `local`, and its settings as tables.
fn inherit(local: &Path) -> Result<(VolumeId, String)> {
    let shown = local.display();
    let file = growth::local_file(local)?;
    let file = file.ok_or_else(|| fault!(NotFound, "there is no local cluster in {shown}"))?;
    growth::check(local, &file)?;
    let settings = DatabaseSettings::load(local)?;
    if settings.direct.is_some_and(|address| address.ip().is_loopback()) {
        bail!(Refused, "other machines cannot reach the direct ports of the cluster in {shown}";
            "restart it with `--direct 0.0.0.0:PORT`, or with `--direct off`");
    }
    let mut database = Table::try_from(DatabaseSettings { secondary: false, ..settings })?;
    database.retain(|_, value| value.as_array().is_none_or(|list| !list.is_empty()));
    let mut tables = Table::new();
    tables.extend(
        ["compute", "backup", "postgresql"]
            .into_iter()
            .filter_map(|key| database.remove_entry(key)),
    );
    tables.insert("database".into(), database.into());
    let ports = [("postgres", file.postgres), ("read_only", file.read_only)].into_iter();
    let ports = BTreeMap::from_iter(ports.filter_map(|(key, at)| Some((key, at?.port()))));
    tables.insert("ports".into(), Table::try_from(ports)?.into());
    let storage = BTreeMap::from([("backtrack_window_lsns", file.backtrack_window_lsns)]);
    if file.backtrack_window_lsns != BACKTRACK_WINDOW_LSNS {
        tables.insert("storage".into(), Table::try_from(storage)?.into());
    }
    Ok((file.volume(), format!("\n{tables}")))
}

/// Keeps the secrets of the `local` cluster, and the certificate authority that its clients trust.
fn copy_secrets(local: &Path, directory: &Path) -> Result<()> {
    state_file::store_private(&directory.join(PASSWORD_FILE), database::password(local)?)?;
    if local.join(TOKEN_FILE).exists() {
        state_file::store_private(&directory.join(TOKEN_FILE), fs::read(local.join(TOKEN_FILE))?)?;
    }
    let authority = ["ca.key", AUTHORITY_FILE].map(|name| Path::new(FOLDER).join(name));
    if authority.iter().all(|file| local.join(file).exists()) {
        DirBuilder::new().recursive(true).mode(0o700).create(directory.join(FOLDER))?;
        for file in authority {
            state_file::store_private(&directory.join(&file), fs::read(local.join(&file))?)?;
        }
    }
    Ok(())
}

fn generate(
    volume: VolumeId,
    machines: &[NewMachine],
    client_names: &[String],
    grows: bool,
) -> Result<String> {
    if machines.len() < 3 {
        bail!(Invalid, "a cluster needs machines in three zones";
            "list at least three hosts. For one machine, use `quorate up --postgres`");
    }
    if machines.iter().any(|it| it.zone.is_some()) && machines.iter().any(|it| it.zone.is_none()) {
        bail!(Invalid, "only some hosts have a zone"; "write each as HOST=ZONE");
    }
    let label = |machine: &NewMachine| {
        let host = machine.host.to_string();
        let label = parse::name(host.split('.').next()?).ok();
        label.filter(|_| hosts::is_alias(machine.host.address(0)))
    };
    let labels: std::collections::BTreeSet<_> = machines.iter().filter_map(label).collect();
    let mut text = format!(
        "# The machines of a Quorate cluster. After a change, run `quorate apply`.\n\
         volume = \"{volume}\"\n"
    );
    if !client_names.is_empty() {
        text += &format!("client_names = {}\n", toml::Value::from(client_names.to_vec()));
    }
    for ((number, machine), zone) in (1..).zip(machines).zip(["a", "b", "c"].iter().cycle()) {
        let name = label(machine).filter(|_| labels.len() == machines.len());
        let name = name.unwrap_or_else(|| format!("machine{number}"));
        if grows && number == 1 {
            text += &format!("grow_from = \"{name}\"\n");
        }
        let (host, zone) = (&machine.host, machine.zone.as_deref().unwrap_or(zone));
        text +=
            &format!("\n[[machine]]\nname = \"{name}\"\nhost = \"{host}\"\nzone = \"{zone}\"\n");
    }
    Ok(text)
}

/// Copies the configuration, the secrets and the `certificates` into the subdirectory `name`.
fn bundle(directory: &Path, name: &str, certificates: &[&str]) -> std::io::Result<PathBuf> {
    let bundle = directory.join(name);
    DirBuilder::new().recursive(true).mode(0o700).create(bundle.join(FOLDER))?;
    let certificates = certificates.iter().map(|name| Path::new(FOLDER).join(name));
    // Rules that were removed here stay there, so that a copy replaces any older ones.
    let optional = [RULES_FILE, MAPS_FILE, REVISION_FILE].into_iter();
    let present = optional.filter(|name| directory.join(name).exists());
    let others = [FILE, PASSWORD_FILE, TOKEN_FILE].into_iter().chain(present);
    for file in certificates.chain(others.map(PathBuf::from)) {
        state_file::store_private(&bundle.join(&file), &fs::read(directory.join(&file))?)?;
    }
    Ok(bundle)
}
