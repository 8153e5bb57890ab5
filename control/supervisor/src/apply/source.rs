//! The operator's side of `quorate apply`: the files that it sends.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_operations::apply::{Files, MAPS_FILE, RULES_FILE, revision};
use quorate_operations::certificates;
use quorate_proxy::certificate::{CERTIFICATE_FILE, has_names};
use quorate_runtime::tls::{FOLDER, VALID_FOR};
use quorate_runtime::{state_file, user_file};
use quorate_spec::database::PASSWORD_FILE;
use quorate_spec::{Result, bail, fault};

use super::bundle;
use crate::config::{ClusterConfig, FILE};
use crate::configure::{self, OPERATOR, REVISION_FILE, SERVER};

/// The directory that an operator has edited.
#[derive(Debug)]
pub struct Source {
    /// Its files.
    pub files: Files,
    /// The revisions that they are edited from. A local cluster has only one directory, and none.
    pub revisions: Option<Vec<String>>,
    directory: PathBuf,
    /// The directory of `quorate configure`, if it is that.
    home: Option<PathBuf>,
}

/// Returns those files of `names` that exist at their `path`.
fn read(names: Vec<String>, path: impl Fn(&str) -> PathBuf) -> Result<Files> {
    let mut files = Files::new();
    for name in names.into_iter().chain([RULES_FILE, MAPS_FILE].map(Into::into)) {
        let path = path(&name);
        match user_file::read(&path) {
            Ok(text) => drop(files.insert(name, text)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(fault!(Invalid, "cannot read {}: {error}", path.display())),
        }
    }
    Ok(files)
}

impl Source {
    /// Reads the directory of a local cluster.
    pub fn of_local(directory: &Path) -> Result<Self> {
        let files = read(bundle::names(true), |name| directory.join(name))?;
        Ok(Self { files, revisions: None, directory: directory.into(), home: None })
    }

    /// Returns the configuration that an operator edits: that from which `quorate configure` has
    /// made the bundle of `selected`, if it is still beside that.
    pub fn original(selected: ClusterConfig) -> Result<ClusterConfig> {
        let bundle = std::path::absolute(&selected.path)?.with_file_name("");
        let original = bundle.with_file_name(FILE);
        if ![OPERATOR, SERVER].iter().any(|name| bundle.ends_with(name)) || !original.exists() {
            return Ok(selected);
        }
        for name in [FILE, PASSWORD_FILE, RULES_FILE, MAPS_FILE] {
            let (copy, original) = (bundle.join(name), original.with_file_name(name));
            // The user may have removed the rules, to keep those of the cluster.
            let is_bundled = !original.exists() && configure::is_bundled(&copy);
            if configure::is_edited_later(&copy, &original) && !is_bundled {
                bail!(Refused, "{} was edited, but it is only a copy", copy.display();
                    "make the change in {}", original.display());
            }
        }
        let config = ClusterConfig::load(&original)?;
        if config.volume != selected.volume {
            bail!(
                Invalid,
                "{} is for volume {}, and its bundle for {}",
                original.display(),
                config.volume,
                selected.volume
            );
        }
        Ok(config)
    }

    /// Reads the directory of `config`. Unless this `is_dry_run`, it first issues the certificate
    /// of the endpoints again, if that is Quorate's and lacks one of their names.
    pub fn of_machines(config: &ClusterConfig, is_dry_run: bool) -> Result<Self> {
        let directory = config.path.with_file_name(".");
        let revisions = user_file::read(&directory.join(REVISION_FILE)).unwrap_or_default();
        let mut revisions = Vec::from_iter(revisions.split_whitespace().map(String::from));
        let home = Some(directory.clone()).filter(|own| own.join(FOLDER).join("ca.key").exists());
        if let Some(home) = home.as_ref().filter(|_| !is_dry_run) {
            configure::keep_own_certificate(home)?;
            let names = configure::endpoint_names(config);
            let pem =
                user_file::read(&config.certificates.join(CERTIFICATE_FILE)).unwrap_or_default();
            let is_usable = has_names(&pem, &names) || configure::has_own_certificate(home);
            // One that cannot be read may be the user's, and every machine refuses it.
            let is_generated = has_names(&pem, &["localhost".into()])
                || !config.certificates.join(CERTIFICATE_FILE).exists();
            if !is_usable && is_generated {
                certificates::issue(&config.certificates, config.volume, &[], names, VALID_FOR)?;
            }
        }
        let mut files = read(bundle::names(false), |name| bundle::path(config, name))?;
        if !config.certificates.join("node.pem").exists() {
            // The operator's bundle has only some, and those may be older than the machines'.
            files.retain(|name, _| !name.starts_with(FOLDER) || name.ends_with(CERTIFICATE_FILE));
        }
        // The cluster may take them without this process learning of it.
        if !is_dry_run && !revisions.contains(&revision(&files)) {
            revisions.push(revision(&files));
            let _ = state_file::store_private(&directory.join(REVISION_FILE), revisions.join("\n"));
        }
        Ok(Self { files, revisions: Some(revisions), directory, home })
    }

    /// Records the cluster's `revision`, and gives the files to the bundles.
    pub fn record(&self, revision: Option<&str>) -> Result<()> {
        if let Some(revision) = revision.filter(|own| self.revisions.is_some() && !own.is_empty()) {
            state_file::store_private(&self.directory.join(REVISION_FILE), revision)?;
        }
        self.home.as_deref().map(configure::write_bundles).transpose()?;
        Ok(())
    }
}
