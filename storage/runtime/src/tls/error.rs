//! Translates TLS authentication failures into actionable errors.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// Why TLS with a reachable peer failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TlsError {
    /// The peer closed the connection during the handshake.
    #[error(
        "the peer closed the connection before presenting a certificate. If it runs without \
         TLS, set `plain = true` on both sides or on neither"
    )]
    HungUp,
    /// The certificate has no Quorate identity.
    #[error(
        "the certificate names no volume and role (`quorate://VOLUME/ROLE`): issue one with \
         `quorate certify`"
    )]
    Nameless,
    /// The peer does not use TLS.
    #[error("the peer runs without TLS: set `plain = true` on both sides or on neither")]
    NoTls,
    /// The certificate of this process has expired.
    #[error(
        "the certificate of this process has expired: issue a new one with `quorate certify`; \
         running processes reload it automatically"
    )]
    OursExpired,
    /// This process presented no certificate.
    #[error("this process presented no certificate: issue one with `quorate certify`")]
    OursMissing,
    /// The certificate of this process is not signed by a trusted authority.
    #[error(
        "the certificate of this process is not signed by a trusted authority (`ca.pem`): \
         issue one with `quorate certify` where the cluster's other certificates were \
         issued"
    )]
    OursUnknown,
    /// Any other TLS error.
    #[error("TLS error: data was corrupted or forged, or the peer is not a Quorate process")]
    Other,
    /// The peer's certificate has expired.
    #[error(
        "the peer's certificate has expired: issue a new one for it with `quorate certify`; \
         running processes reload it automatically"
    )]
    TheirsExpired,
    /// The peer's certificate is not signed by a trusted authority.
    #[error(
        "the peer's certificate is not signed by a trusted authority (`ca.pem`): the peer \
         belongs to another cluster, or needs a certificate from this one"
    )]
    TheirsUnknown,
}

impl TlsError {
    /// Classifies an error from verifying this process's own certificate.
    pub(super) fn of_own(error: &Error) -> Self {
        let found = Self::of(error);
        if found == Self::TheirsExpired { Self::OursExpired } else { Self::OursUnknown }
    }

    /// Classifies a TLS error.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enums of rustls are non-exhaustive")]
    pub const fn of(error: &Error) -> Self {
        match error {
            Error::AlertReceived(alert) => match alert {
                AlertDescription::CertificateExpired => Self::OursExpired,
                AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
                    Self::OursMissing
                }
                AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                | AlertDescription::UnknownCA => Self::OursUnknown,
                _ => Self::Other,
            },
            Error::InvalidCertificate(problem) => match problem {
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Self::TheirsExpired,
                _ => Self::TheirsUnknown,
            },
            Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => Self::NoTls,
            _ => Self::Other,
        }
    }

    /// Extracts the TLS failure from a stream error, if that is its cause.
    #[must_use]
    pub fn in_error(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<Self>().copied()
    }
}

impl From<TlsError> for io::Error {
    fn from(distrust: TlsError) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, distrust)
    }
}
