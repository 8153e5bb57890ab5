//! What is about to break a database that works.

use std::path::Path;

use quorate_backup::units;
use quorate_postgres::internal_role;
use quorate_proxy::certificate::CERTIFICATE_FILE;
use quorate_runtime::tls::{self, AUTHORITY_FILE};
use quorate_spec::restore::rounded_age;
use quorate_wire::identity::CertifiedRole;

use crate::health::{ServerHealth, ServerState};

/// PostgreSQL refuses writes shortly before 2.1 billion.
const TRANSACTION_ID_AGE_MAX: u64 = 1_500_000_000;

/// The alert has the same limit.
const EXPIRY_NOTICE_SECONDS: i64 = 14 * 86_400;

/// Returns the warnings about a `primary` that a local probe has reached.
pub(crate) fn of_primary(primary: &ServerHealth) -> Vec<String> {
    let Some(vitals) = primary.vitals else {
        let is_excluded = primary.state == ServerState::Up && primary.problem.is_some();
        return Vec::from_iter(is_excluded.then(|| {
            format!(
                "Quorate's own sessions are refused, and switchovers and replicas need them. \
                 Hint: if the role `{}` was dropped, run `{}`",
                internal_role::ROLE,
                internal_role::MAKE
            )
        }));
    };
    let mut warnings = Vec::new();
    if vitals.transaction_id_age > TRANSACTION_ID_AGE_MAX {
        warnings.push(format!(
            "the oldest transaction ID has an age of {} million, and writes stop at 2100 million. \
             Hint: end old transactions, drop unused slots, and run VACUUM",
            vitals.transaction_id_age / 1_000_000
        ));
    }
    if vitals.idle_slots > 0 {
        warnings.push(format!(
            "a replication slot has no consumer, and slots hold {} of WAL. Hint: see \
             pg_replication_slots",
            units::size(vitals.slot_bytes)
        ));
    }
    warnings
}

/// Returns the certificate files in `folder`, each with the Unix time of its first expiry.
pub(crate) fn expiries(folder: &Path) -> impl Iterator<Item = (String, i64)> {
    let roles = CertifiedRole::ALL.map(|role| format!("{role}.pem"));
    let files = [AUTHORITY_FILE, CERTIFICATE_FILE].map(String::from).into_iter().chain(roles);
    files.filter_map(|file| tls::expiry(&folder.join(&file)).map(|expiry| (file, expiry)))
}

/// Returns the warning about the certificate in `folder` that expires first, if that is soon.
#[must_use]
pub fn of_certificates(folder: &Path) -> Option<String> {
    let (file, expiry) = expiries(folder).min_by_key(|(_, expiry)| *expiry)?;
    match expiry - quorate_backup::now() / 1000 {
        ..=0 => Some(format!("{file} has expired")),
        left @ 1..EXPIRY_NOTICE_SECONDS => {
            Some(format!("{file} expires in {}", rounded_age(left.unsigned_abs())))
        }
        EXPIRY_NOTICE_SECONDS.. => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::{Reply, Vitals};

    #[test]
    fn only_an_old_transaction_id_is_a_hazard() {
        let warnings = |transaction_id_age| {
            let vitals = Vitals { transaction_id_age, ..Vitals::default() };
            of_primary(&ServerHealth::probed(&Reply::Vitals(vitals, "18.4".into()))).concat()
        };
        assert_eq!(warnings(200_000_000), "");
        assert!(warnings(1_600_000_000).contains("an age of 1600 million"));
    }
}
