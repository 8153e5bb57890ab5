//! `quorate certify`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_operations::certificates;
use quorate_proxy::certificate::parse_name;
use quorate_runtime::tls::{AUTHORITY_FILE, FOLDER};
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use serde::Serialize;

use super::args::DirArgs;
use crate::Outcome;
use crate::ui::print_json;

/// Issue or renew the TLS certificates of a volume's processes.
///
/// Running processes use the new files for their next connections and keep their existing ones. The
/// first run creates a certificate authority. Its key, ca.key, never has to leave the directory in
/// which it was created.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorate certify
      Renew the certificates of the local cluster.
  quorate certify --volume f00d --into certificates
      Issue certificates for several machines. Copy ca.pem and ROLE.pem into a directory named
      certificates beside each process's configuration file.

The roles are node, writer, reader, and operator for administrative commands.")]
pub(crate) struct Certify {
    /// The roles to issue certificates for [default: all]
    #[arg(value_name = "ROLE", value_parser = role)]
    roles: Vec<CertifiedRole>,
    #[command(flatten)]
    dir: DirArgs,
    /// The hexadecimal ID of a volume that is not in a local cluster
    #[arg(long, value_name = "VOLUME", conflicts_with = "directory")]
    volume: Option<VolumeId>,
    /// With --volume: the output directory
    #[arg(long, value_name = "DIR", default_value = FOLDER, requires = "volume")]
    #[arg(value_parser = super::values::directory())]
    into: PathBuf,
    /// The validity period
    #[arg(long, value_name = "DAYS", default_value_t = 3650)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Issue a PostgreSQL server certificate for these host names or addresses. Roles then get a
    /// certificate only if they are named
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = parse_name)]
    postgres: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Parses the name of a role.
fn role(text: &str) -> Result<CertifiedRole, String> {
    let known = CertifiedRole::ALL.into_iter().find(|role| role.name() == text);
    known.ok_or_else(|| "expected node, operator, reader or writer".into())
}

#[derive(Serialize)]
struct Report {
    volume: String,
    files: Vec<PathBuf>,
}

impl Certify {
    pub(crate) fn execute(self) -> Outcome {
        let directory = &self.dir.directory;
        let no_cluster = || {
            format!(
                "there is no cluster in {}: start one with `{}`, or name a volume with --volume",
                directory.display(),
                self.dir.command("up")
            )
        };
        let (volume, folder) = match self.volume {
            Some(volume) => (volume, self.into),
            None => {
                let file = ClusterFile::load(directory)?.ok_or_else(no_cluster)?;
                (file.volume(), directory.join(FOLDER))
            }
        };
        let valid_for = Duration::from_secs(u64::from(self.days) * 24 * 60 * 60);
        let files = certificates::issue(&folder, volume, &self.roles, self.postgres, valid_for)?;
        if self.json {
            return print_json(&Report { volume: volume.to_string(), files });
        }
        let mut out = io::stdout().lock();
        writeln!(out, "certificates of volume {volume}, valid for {} days:\n", self.days)?;
        for file in &files {
            writeln!(out, "  {}", file.display())?;
        }
        if files.contains(&folder.join(AUTHORITY_FILE)) {
            writeln!(
                out,
                "\n{AUTHORITY_FILE} was renewed with the same key, because it would have expired \
                 first.\nCopy it to the PostgreSQL clients before their copy expires."
            )?;
        }
        Ok(writeln!(out, "\nRunning processes use them for their next connections.")?)
    }
}
