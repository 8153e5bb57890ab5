//! Tries every route with every kind of certificate, and generates the table of the results.

use std::fs;
use std::sync::Arc;

use quorate_api::route::Route;
use quorate_runtime::tls::{self, Credentials, FOLDER, VALID_FOR};
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::{Api, request};
use crate::support::assert_generated;
use crate::support::directory;

#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[test]
fn every_route_is_denied_without_its_own_certificate() {
    let api = Api::start("api-access");
    let (volume, other) = (api.up.file().volume(), VolumeId::new(7));
    let (shared, foreign) = (directory("api-shared-authority"), directory("api-other-authority"));
    for name in ["ca.pem", "ca.key"] {
        fs::copy(api.up.directory.join(FOLDER).join(name), shared.join(name)).unwrap();
    }
    tls::issue(&shared, other, &CertifiedRole::ALL, VALID_FOR).unwrap();
    tls::issue(&foreign, volume, &CertifiedRole::ALL, VALID_FOR).unwrap();
    // Each client trusts the server, so that any refusal is the server's.
    let presenting = |resolver| {
        let mut config = ClientConfig::clone(&api.config(CertifiedRole::Operator));
        config.client_auth_cert_resolver = resolver;
        Arc::new(config)
    };
    let of = |credentials: Credentials| {
        presenting(Arc::clone(&credentials.current().unwrap().client().client_auth_cert_resolver))
    };
    let mut table = String::from(
        "# Access to the admin API\n\n\
         A test generates this table by sending every route with every kind of certificate. *TLS* \
         is a\nfailed handshake, and 403 a refused request. The certificates of another volume and \
         another\nauthority have the role that the route needs.\n\n\
         | Route | None | Another authority | Another volume | `node` | `operator` | `reader` | \
         `writer` |\n|---|---|---|---|---|---|---|---|\n",
    );
    let listed = Route::ALL
        .iter()
        .map(|route| (format!("{} {}", route.method(), route.path()), vec![route.role()]));
    let unlisted = [
        ("POST /v1/logs".into(), vec![CertifiedRole::Operator]),
        ("POST /v1/history".into(), vec![CertifiedRole::Operator, CertifiedRole::Writer]),
    ];
    for (line, allowed) in listed.chain(unlisted) {
        let strangers = [
            presenting(Arc::new(NoCertificate)),
            of(Credentials::new(foreign.clone(), volume, allowed[0])),
            of(Credentials::new(shared.clone(), other, allowed[0])),
        ];
        let roles = CertifiedRole::ALL.map(|role| (api.config(role), allowed.contains(&role)));
        table += &format!("| `{line}` |");
        for (config, is_allowed) in strangers.map(|it| (it, false)).into_iter().chain(roles) {
            let outcome = match api.exchange(&config, &request(&line.replace("{id}", "x"), "")) {
                Err(_) => "TLS",
                Ok((403, body)) if body["code"] == "denied" => "403",
                Ok(_) => "allowed",
            };
            assert_eq!(outcome == "allowed", is_allowed, "{table}");
            table += &format!(" {outcome} |");
        }
        table.push('\n');
    }
    assert_generated("docs/reference/api-access.md", &table);
    api.up.down();
}
