//! TLS towards a server, for a client whose own TLS the endpoint has terminated.
//!
//! The server then applies its `hostssl` rules and its TLS settings to that client. It is reached
//! through a private socket or an authenticated tunnel, so its certificate is not checked.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::version::TLS12;
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, ProtocolVersion, SignatureScheme,
    SupportedProtocolVersion,
};

use crate::channel_binding;
use crate::protocol::{Refusal, StartupError};
use crate::remote::SSL_REQUEST;
use crate::stream::{ClientWait, Stream};

/// What the handshake has shown of a server.
#[derive(Debug)]
pub(crate) struct ServerTls {
    /// The channel binding data of its certificate.
    pub(crate) binding: Option<Vec<u8>>,
    pub(crate) asks_for_certificate: bool,
}

/// Returns the configuration of a client that accepts any server.
pub fn unverified_client(
    versions: &[&'static SupportedProtocolVersion],
) -> io::Result<ClientConfig> {
    // PostgreSQL offers only the first by default, and any other guess costs a round trip.
    let kx_groups = vec![kx_group::SECP256R1, kx_group::X25519, kx_group::SECP384R1];
    let provider = Arc::new(CryptoProvider { kx_groups, ..default_provider() });
    let schemes = provider.signature_verification_algorithms.supported_schemes();
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
    let builder = builder.map_err(io::Error::other)?.dangerous();
    Ok(builder.with_custom_certificate_verifier(Arc::new(AnyServer(schemes))).with_no_client_auth())
}

/// Starts TLS with `server`, in no later version than the client's.
pub(crate) fn start(
    server: &mut Stream,
    wait: &mut ClientWait<'_>,
) -> Result<ServerTls, StartupError> {
    let version = wait.client.tls.as_ref().and_then(|tls| tls.state().protocol_version());
    let is_old = version == Some(ProtocolVersion::TLSv1_2);
    let old = [&TLS12];
    let mut config = unverified_client(if is_old { &old } else { rustls::ALL_VERSIONS })?;
    let request = Arc::new(CertificateRequest::default());
    config.client_auth_cert_resolver = request.clone();
    server.send(&SSL_REQUEST)?;
    wait.until(server, |server| Ok((!server.input.is_empty()).then_some(())))?;
    // Anything else is the error of a server that cannot start a backend.
    (std::mem::take(&mut server.input) == b"S").ok_or(io::Error::from(ErrorKind::ResourceBusy))?;
    let name = ServerName::from(Ipv4Addr::LOCALHOST);
    let connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    server.start_tls(connection.into())?;
    let handshake = wait.until(server, |server| {
        let state = server.tls.as_ref().map(|tls| tls.state()).filter(|it| !it.is_handshaking());
        Ok(state
            .map(|state| channel_binding::server_end_point(state.peer_certificates()?.first()?)))
    });
    match handshake {
        Ok(binding) => {
            Ok(ServerTls { binding, asks_for_certificate: request.0.load(Ordering::Relaxed) })
        }
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            let version = if is_old { "1.2" } else { "1.3" };
            let why = format!(
                "the server refuses a connection with TLS {version}: {error}. Hint: see \
                 ssl_min_protocol_version. If its settings restrict ciphers or curves, they must \
                 allow AES-GCM or ChaCha20, and P-256, P-384 or X25519"
            );
            Err(Refusal::new("28000", why).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Notes that the server has asked for a client certificate, and presents none.
#[derive(Debug, Default)]
struct CertificateRequest(AtomicBool);

impl ResolvesClientCert for CertificateRequest {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AnyServer(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
