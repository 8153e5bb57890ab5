//! The server certificate that the endpoints and the servers present to PostgreSQL clients.

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_postgres::handoff::{self, CertificateSource};
use quorate_runtime::tls::{self, VALID_FOR, pem_problem};
use quorate_runtime::{state_file, user_file};
use quorate_wire::config::VolumeId;
use rcgen::{
    Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer,
    KeyPair,
};
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::der_parser::{Oid, oid};
use x509_parser::oid_registry::{OID_HASH_SHA1, OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA};
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::SignatureAlgorithm;

use crate::channel_binding;
use crate::watched::WatchedFile;

/// The file with a certificate chain and its key. If it exists, it takes precedence over the
/// certificate that is generated at startup.
pub const CERTIFICATE_FILE: &str = "postgres.pem";

/// The certificate that was generated last, which the processes of a cluster share. Its first line
/// has its names.
const GENERATED_FILE: &str = "postgres.generated";

/// The common name and the key file of a cluster's CA, as [`tls::issue`] creates them.
const AUTHORITY: (&str, &str) = ("Quorate authority", "ca.key");

/// The ALPN protocol of clients that use direct TLS negotiation.
const ALPN: &[u8] = b"postgresql";

/// The limits of OpenSSL's security level 2.
const RSA_BITS_MIN: usize = 2048;
const WEAK_SIGNATURES: [Oid<'static>; 3] =
    [OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA, oid!(1.2.840.10045.4.1)];

/// A certificate with its key, ready for connections.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) config: Arc<ServerConfig>,
    /// Its channel binding data, if it has any.
    pub(crate) binding: Option<Vec<u8>>,
    /// The same, for a server.
    pub(crate) certificate: Arc<handoff::Certificate>,
}

/// The source of the server certificate. A changed [`CERTIFICATE_FILE`] applies from the next
/// connection, unless it is invalid.
#[derive(Clone, Debug)]
pub struct ServerCertificate(Arc<WatchedFile<Identity>>);

impl ServerCertificate {
    /// Uses the certificate in `folder`, or generates one for `names` with the CA of `volume`.
    pub fn load_or_generate(
        folder: PathBuf,
        volume: VolumeId,
        names: Vec<String>,
    ) -> io::Result<Self> {
        if folder.join(CERTIFICATE_FILE).exists() {
            return Self::load(folder);
        }
        Self::generated(folder, names, "CA", |folder, names| {
            // Without roles, this only creates the CA if there is none.
            tls::issue(folder, volume, &[], VALID_FOR)?;
            generate(folder, names, VALID_FOR)
        })
    }

    /// Uses the certificate in `folder`. Fails if it is missing or invalid.
    pub fn load(folder: PathBuf) -> io::Result<Self> {
        read(&folder).map(|initial| Self::watch(folder, initial)).map_err(to_io)
    }

    /// Uses a self-signed certificate for `names` until `folder` has a valid one.
    pub fn self_signed(folder: PathBuf, names: Vec<String>) -> io::Result<Self> {
        Self::generated(folder, names, "self", |_, names| {
            let key = KeyPair::generate()?;
            Ok((CertificateParams::new(names)?.self_signed(&key)?, key))
        })
    }

    /// Uses the certificate that another process has generated for the same `names` and `signer`,
    /// so that an endpoint can leave TLS to its servers. The first process calls `generate`.
    fn generated(
        folder: PathBuf,
        names: Vec<String>,
        signer: &str,
        generate: impl FnOnce(&Path, Vec<String>) -> Result<(Certificate, KeyPair), Box<dyn Error>>,
    ) -> io::Result<Self> {
        // In a directory that cannot be written, each process keeps a certificate of its own.
        let _ = fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder);
        let _lock = fs::File::open(&folder).and_then(|lock| lock.lock().map(|()| lock));
        let path = folder.join(GENERATED_FILE);
        let label = format!("{signer}-signed for {}\n", names.join(" "));
        let shared = fs::read_to_string(&path).ok();
        let initial = match shared.and_then(|text| identity(text.strip_prefix(&label)?.into()).ok())
        {
            Some(shared) => shared,
            None => {
                let (certificate, key) = generate(&folder, names).map_err(to_io)?;
                let pem = certificate.pem() + &key.serialize_pem();
                let _ = state_file::store_private(&path, label + &pem);
                identity(pem).map_err(to_io)?
            }
        };
        Ok(Self::watch(folder, initial))
    }

    /// Makes the next process that needs a generated certificate in `folder` generate a new one.
    pub fn forget_generated(folder: &Path) {
        let _ = fs::remove_file(folder.join(GENERATED_FILE));
    }

    /// Watches the file in `folder`. While there is none, `initial` applies.
    fn watch(folder: PathBuf, initial: Identity) -> Self {
        let (path, fallback) = (folder.join(CERTIFICATE_FILE), initial.clone());
        let load = move || {
            if !folder.join(CERTIFICATE_FILE).exists() {
                return Ok(fallback.clone());
            }
            read(&folder).map_err(|error| error.to_string())
        };
        Self(Arc::new(WatchedFile::new(path, initial, Box::new(load))))
    }

    pub(crate) fn current(&self) -> Arc<Identity> {
        self.0.get()
    }
}

impl CertificateSource for ServerCertificate {
    fn certificate(&self) -> Arc<handoff::Certificate> {
        Arc::clone(&self.current().certificate)
    }
}

/// Returns whether `pem` begins with a certificate from an authority that is not a cluster's.
#[must_use]
pub fn is_users_own(pem: &str) -> bool {
    let Ok(leaf) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return false };
    x509_parser::parse_x509_certificate(&leaf).is_ok_and(|(_, own)| {
        own.issuer().iter_common_name().all(|name| name.as_str().ok() != Some(AUTHORITY.0))
    })
}

/// Returns why clients would reject the first certificate in `pem` now, whichever they trust.
#[must_use]
pub fn objection(pem: &str) -> Option<String> {
    let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, own) = x509_parser::parse_x509_certificate(&leaf).ok()?;
    let validity = own.validity();
    if !validity.is_valid() {
        return Some(format!("it is valid from {} to {}", validity.not_before, validity.not_after));
    }
    let usage = own.extended_key_usage().ok()??.value;
    (!usage.server_auth).then(|| "its extended key usage lacks serverAuth".into())
}

/// Returns whether the first certificate in `pem` is for all `names`.
#[must_use]
pub fn has_names(pem: &str, names: &[String]) -> bool {
    let Ok(leaf) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return false };
    let Ok(leaf) = ParsedCertificate::try_from(&leaf) else { return false };
    let mut names = names.iter().filter_map(|name| ServerName::try_from(&**name).ok());
    names.all(|name| verify_server_name(&leaf, &name).is_ok())
}

/// Keeps the kind of an I/O error, from which a command derives its code.
fn to_io(error: Box<dyn Error>) -> io::Error {
    error.downcast().map_or_else(|other| io::Error::other(other.to_string()), |own| *own)
}

fn read(folder: &Path) -> Result<Identity, Box<dyn Error>> {
    let path = folder.join(CERTIFICATE_FILE);
    let read = || identity(user_file::read(&path)?);
    read().map_err(|error| {
        let hint = match path.exists() {
            true => "it needs the certificate, its chain and its key. Or create",
            false => "create",
        };
        format!(
            "cannot load the PostgreSQL server certificate and key from {}: {error}. Hint: {hint} \
             them with `quorate certify --postgres NAME`",
            path.display()
        )
        .into()
    })
}

/// Fails for a certificate that OpenSSL refuses by default. No server would start with it.
fn check_strength(certificate: &CertificateDer<'_>) -> Result<(), Box<dyn Error>> {
    let (_, own) = x509_parser::parse_x509_certificate(certificate)?;
    let subject = own.subject();
    let is_weak = match SignatureAlgorithm::try_from(&own.signature_algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(pss)) => *pss.hash_algorithm_oid() == OID_HASH_SHA1,
        Ok(_) | Err(_) => WEAK_SIGNATURES.contains(&own.signature_algorithm.algorithm),
    };
    if is_weak && subject != own.issuer() {
        return Err(format!("the SHA-1 or MD5 signature of {subject} is too weak").into());
    }
    match own.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.key_size() < RSA_BITS_MIN => {
            Err(format!("the key of {subject} is too weak, with {} bits", key.key_size()).into())
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn identity(pem: String) -> Result<Identity, Box<dyn Error>> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| pem_problem(&error))?;
    chain.iter().try_for_each(check_strength)?;
    let binding =
        channel_binding::server_end_point(chain.first().ok_or("it contains no certificate")?);
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| format!("it contains no private key ({})", pem_problem(&error)))?;
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions()?.with_no_client_auth();
    let mut config = config.with_single_cert(chain, key).map_err(|error| {
        match matches!(error, rustls::Error::InconsistentKeys(_)) {
            true => "the key is not that of its first certificate".into(),
            false => error.to_string(),
        }
    })?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    // PostgreSQL's clients do not resume sessions.
    config.send_tls13_tickets = 0;
    let certificate = handoff::Certificate { pem, fingerprint: binding.as_ref().map(hex::encode) };
    Ok(Identity { config: Arc::new(config), binding, certificate: Arc::new(certificate) })
}

/// Generates a certificate for `names`, signed by the CA in `folder`.
fn generate(
    folder: &Path,
    names: Vec<String>,
    valid_for: Duration,
) -> Result<(Certificate, KeyPair), Box<dyn Error>> {
    let named = |name: &str| {
        let mut named = DistinguishedName::new();
        named.push(DnType::CommonName, name);
        named
    };
    let (name, file) = AUTHORITY;
    let mut authority = CertificateParams::default();
    authority.distinguished_name = named(name);
    let issuer = Issuer::new(authority, KeyPair::from_pem(&user_file::read(&folder.join(file))?)?);
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = named("PostgreSQL");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    #[expect(clippy::disallowed_types, reason = "validity periods are in wall-clock time")]
    let now = std::time::SystemTime::now();
    // Allow for clock skew.
    params.not_before = (now - Duration::from_secs(60 * 60)).into();
    params.not_after = (now + valid_for).into();
    let key = KeyPair::generate()?;
    Ok((params.signed_by(&key, &issuer)?, key))
}

/// Writes [`CERTIFICATE_FILE`] for `names`, signed by the CA in `folder`, and returns its path.
/// Renews the CA if the certificate would outlive it.
pub fn issue(folder: &Path, names: Vec<String>, valid_for: Duration) -> io::Result<PathBuf> {
    tls::renew_authority(folder, valid_for).map_err(io::Error::other)?;
    let (certificate, key) = generate(folder, names, valid_for).map_err(to_io)?;
    let path = folder.join(CERTIFICATE_FILE);
    let draft = path.with_extension("new");
    // A leftover file may be readable by other users.
    let _ = fs::remove_file(&draft);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    file.write_all((certificate.pem() + &key.serialize_pem()).as_bytes())?;
    file.sync_all()?;
    fs::rename(draft, &path)?;
    Ok(path)
}

/// Validates a host name, wildcard name or IP address for a certificate.
pub fn parse_name(text: &str) -> Result<String, String> {
    let text = text.trim();
    match ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(_) => Ok(text.into()),
        Err(_) => Err("expected a name such as db1.example.com, *.example.com or 10.0.0.7".into()),
    }
}

/// Returns the host name of this machine, if it has one that a certificate can hold.
#[must_use]
pub fn host_name() -> Option<String> {
    let system = rustix::system::uname();
    parse_name(system.nodename().to_str().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An invalid name would otherwise be noticed only after the certificate is deployed.
    #[test]
    fn certificate_names_are_host_names_or_addresses() {
        for text in ["db1.example.com", " 10.0.0.7", "::1", "*.example.com", "localhost "] {
            assert_eq!(parse_name(text).as_deref(), Ok(text.trim()));
        }
        for text in ["", " ", "db1.example.com:5432", "https://db1.example.com", "db1 db2", "*"] {
            assert!(parse_name(text).is_err(), "{text}");
        }
    }
}
