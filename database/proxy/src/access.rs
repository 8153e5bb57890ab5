//! Rules for the addresses from which clients may connect.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use ipnet::IpNet;

use crate::protocol::Refusal;
use crate::watched::WatchedFile;

/// A range of IP addresses in CIDR notation, or a single address.
///
/// An IPv4 address that is mapped into IPv6 counts as IPv4, in ranges and in clients' addresses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AddressRange(IpNet);

impl AddressRange {
    fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let host = IpNet::from(address.parse::<IpAddr>().ok()?);
        let range =
            IpNet::new(host.addr(), prefix.map_or(Ok(host.prefix_len()), str::parse).ok()?).ok()?;
        let mapped_prefix = range.prefix_len().checked_sub(96);
        let mapped = mapped_prefix.filter(|_| range.addr().to_canonical().is_ipv4());
        mapped
            .map_or(Ok(range), |prefix| IpNet::new(range.addr().to_canonical(), prefix))
            .ok()
            .map(Self)
    }
}

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text.trim()).ok_or_else(|| {
            format!(
                "{text:?} is not an IP address with an optional prefix length from 0 to 32 (IPv4) \
                 or 0 to 128 (IPv6), such as 10.0.0.7, 10.0.0.0/8 or fd00::/8"
            )
        })
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The addresses from which clients may connect.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct AddressRules {
    /// If not empty, clients must be in one of these ranges.
    pub allow: Vec<AddressRange>,
    /// Clients in these ranges are refused, even if they are in `allow`.
    pub deny: Vec<AddressRange>,
}

impl AddressRules {
    fn admits(&self, address: IpAddr) -> bool {
        let matches = |range: &AddressRange| range.0.contains(&address.to_canonical());
        (self.allow.is_empty() || self.allow.iter().any(matches)) && !self.deny.iter().any(matches)
    }
}

/// Applies the address rules in a file. The default admits every address.
#[derive(Clone, Debug, Default)]
pub struct AccessControl(Option<Arc<WatchedFile<AddressRules>>>);

impl AccessControl {
    /// Starts with `rules`, and calls `load` when the file at `path` changes. While that file is
    /// invalid, empty or missing, the previous rules apply.
    pub fn watch(
        path: PathBuf,
        rules: AddressRules,
        load: impl Fn() -> Result<AddressRules, String> + Send + Sync + 'static,
    ) -> Self {
        let file = path.clone();
        // Editors remove or truncate a file for a moment, which must not admit everyone.
        let load = move || {
            let has_content = || file.metadata().is_ok_and(|found| found.len() > 0);
            let rules = has_content().then(&load).filter(|_| has_content());
            rules.unwrap_or_else(|| Err("the file is missing or empty".into()))
        };
        Self(Some(Arc::new(WatchedFile::new(path, rules, Box::new(load)))))
    }

    pub(crate) fn check(&self, address: IpAddr) -> Result<(), Refusal> {
        self.0.as_ref().is_none_or(|rules| rules.get().admits(address)).ok_or_else(|| {
            let why = format!(
                "connections from {address} are not allowed. Hint: see the cluster's `allow` and \
                 `deny` settings"
            );
            Refusal::new("28000", why)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_file_that_is_being_rewritten_keeps_the_rules() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("rules");
        std::fs::write(&path, "10.0.0.1").unwrap();
        let file = path.clone();
        let access = AccessControl::watch(path.clone(), AddressRules::default(), move || {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            let deny = text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            Ok(AddressRules { allow: Vec::new(), deny })
        });
        let is_admitted = || access.check("10.0.0.1".parse().unwrap()).is_ok();
        assert!(!is_admitted());
        std::fs::write(&path, "").unwrap();
        assert!(!is_admitted());
        std::fs::remove_file(&path).unwrap();
        assert!(!is_admitted());
        std::fs::write(&path, "10.0.0.2").unwrap();
        assert!(is_admitted());
    }

    #[test]
    fn deny_takes_precedence_over_allow() {
        let list = |text: &str| text.split_whitespace().map(|it| it.parse().unwrap()).collect();
        for (allow, deny, address, is_admitted) in [
            ("", "", "10.0.0.1", true),
            ("10.0.0.0/8", "", "10.255.0.1", true),
            ("10.0.0.0/8", "", "11.0.0.0", false),
            ("10.0.0.0/8", "", "::ffff:10.0.0.1", true),
            ("10.0.0.0/8", "", "::10.0.0.1", false),
            ("10.0.0.0/8", "10.0.0.7", "10.0.0.7", false),
            ("10.0.0.0/8", "10.0.0.7", "10.0.0.6", true),
            ("", "::ffff:10.0.0.0/104", "10.1.2.3", false),
            ("", "0.0.0.0/0", "::ffff:1.2.3.4", false),
            ("", "0.0.0.0/0", "::1", true),
            ("::/0", "", "fd00::1", true),
            ("::/0", "", "10.0.0.1", false),
            ("fd00::/8 ::1", "", "::1", true),
            ("fd00::/8 ::1", "", "fe00::1", false),
        ] {
            let rules = AddressRules { allow: list(allow), deny: list(deny) };
            assert_eq!(rules.admits(address.parse().unwrap()), is_admitted, "{rules:?} {address}");
        }
        for text in ["", "10.0.0.0/33", "::/129", "10.0.0/8", "10.0.0.0/", "10.0.0.0/-1", "db1"] {
            assert!(text.parse::<AddressRange>().unwrap_err().contains("0 to 32"), "{text}");
        }
    }
}
