//! The lifetime of the certificate authority, as OpenSSL and so libpq see it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_postgres::restore_points::now;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

use crate::support::{directory, require, succeed, text};

/// Runs `quorate certify`, and returns whether it reports a renewed authority.
fn certify(folder: &Path, options: &[&str]) -> bool {
    let command = ["certify", "--json", "--volume", "f00d", "--into", text(folder)];
    String::from_utf8(succeed(&[&command, options].concat()).stdout).unwrap().contains("ca.pem")
}

fn verifies(folder: &Path, authority: &str, certificate: &str, in_years: i64) -> bool {
    let time = (now() / 1000 + in_years * 365 * 86400).to_string();
    let arguments = ["verify", "-attime", &time, "-CAfile", authority, certificate];
    Command::new("openssl").args(arguments).current_dir(folder).output().unwrap().status.success()
}

#[test]
#[ignore = "system: needs openssl"]
fn no_certificate_outlives_its_authority() {
    require::program("openssl");
    let folder = directory("authority-outlived");
    assert!(!certify(&folder, &["--postgres", "db.example.com", "--days", "7300"]));
    assert!(verifies(&folder, "ca.pem", "postgres.pem", 19));
    let first = fs::read(folder.join("ca.pem")).unwrap();
    assert!(!certify(&folder, &["--days", "7300"]));
    assert_eq!(fs::read(folder.join("ca.pem")).unwrap(), first);

    fs::write(folder.join("first.pem"), first).unwrap();
    assert!(certify(&folder, &["writer", "--days", "36500"]));
    assert!(verifies(&folder, "ca.pem", "writer.pem", 99));
    assert!(verifies(&folder, "ca.pem", "postgres.pem", 0), "old certificates stay valid");
    assert!(verifies(&folder, "first.pem", "writer.pem", 0), "old copies of ca.pem stay valid");
}

#[test]
#[ignore = "system: needs openssl"]
fn an_expired_authority_is_renewed_in_place() {
    require::program("openssl");
    let expired = |name: &str| {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.not_after = date_time_ymd(2020, 1, 1);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    };
    let ((other, _), (own, key)) = (expired("Another authority"), expired("Quorate authority"));
    let folder = directory("authority-expired");
    let path = folder.join("ca.pem");
    fs::write(&path, format!("{other}# Ours\n{own}")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(folder.join("ca.key"), &key).unwrap();
    assert!(certify(&folder, &["--postgres", "db.example.com"]));
    assert!(verifies(&folder, "ca.pem", "postgres.pem", 9));
    let renewed = fs::read_to_string(&path).unwrap();
    assert!(renewed.starts_with(&format!("{other}# Ours\n")) && !renewed.contains(&own));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    assert_eq!(fs::read_to_string(folder.join("ca.key")).unwrap(), key);
}
