//! When certificates expire.

use std::path::Path;

use x509_parser::parse_x509_certificate;

use super::certificates;

/// Returns the Unix time, in seconds, at which the first of the certificates in a PEM file expires.
/// Returns `None` if the file holds no readable certificate.
#[must_use]
pub fn expiry(path: &Path) -> Option<i64> {
    let certificates = certificates(path).ok()?;
    let parsed = certificates.iter().filter_map(|der| parse_x509_certificate(der).ok());
    parsed.map(|(_, certificate)| certificate.validity().not_after.timestamp()).min()
}
