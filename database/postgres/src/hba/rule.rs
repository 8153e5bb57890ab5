//! One rule of `pg_hba.conf`, and how two rules relate.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use super::syntax::{Field, display, unquote};

/// The methods that check a role's password, from the one that admits most.
const PASSWORD_METHODS: [&str; 3] = ["password", "md5", "scram-sha-256"];

const REPLICATION: &str = "replication";

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Rule {
    pub(super) kind: String,
    pub(super) databases: Field,
    pub(super) users: Field,
    /// With its mask, if that is a field of its own. Empty for a `local` rule.
    pub(super) address: String,
    pub(super) method: String,
    pub(super) options: Vec<String>,
}

/// What two lists of databases, or of roles, both match.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Common {
    Exactly(Field),
    /// That depends on role memberships, patterns or other files.
    Unknown,
}

impl Common {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::Exactly(Vec::new())
    }

    fn of(own: &Field, other: &Field, keywords: &[&str]) -> Self {
        let has_all = |field: &Field| field.iter().any(|item| item == "all");
        let is_name = |item: &String| {
            !keywords.contains(&item.as_str()) && !unquote(item).starts_with(['+', '@', '/'])
        };
        if other.is_empty() || has_all(own) && !has_all(other) {
            Self::Exactly(other.clone())
        } else if own.is_empty() || has_all(other) || own.iter().all(|item| other.contains(item)) {
            Self::Exactly(own.clone())
        } else if own.iter().chain(other).all(is_name) {
            let is_shared =
                |name: &&String| other.iter().any(|item| unquote(item) == unquote(name));
            Self::Exactly(own.iter().filter(is_shared).cloned().collect())
        } else {
            Self::Unknown
        }
    }
}

impl Rule {
    /// Returns `None` for a line that PostgreSQL refuses.
    pub(super) fn parse(fields: &[Field]) -> Option<Self> {
        let ([kind, databases, users], rest) = fields.split_first_chunk()?;
        let kind = unquote(kind.first()?);
        let mut items = rest.iter().flatten().cloned();
        let mut address = if kind == "local" { String::new() } else { items.next()? };
        if unquote(&address).parse::<IpAddr>().is_ok() {
            address = format!("{address} {}", items.next()?);
        }
        let method = unquote(&items.next()?);
        let (databases, users) = (databases.clone(), users.clone());
        Some(Self { kind, databases, users, address, method, options: items.collect() })
    }

    pub(super) fn is_reject(&self) -> bool {
        self.method == "reject"
    }

    /// Returns the rule without its options, which may hold passwords.
    pub(super) fn summary(&self) -> String {
        display(&Self { options: Vec::new(), ..self.clone() }.to_string())
    }

    /// Returns whether it admits no client that `other` refuses, among those that both match.
    pub(super) fn is_as_strict_as(&self, other: &Self) -> bool {
        let rank = |rule: &Self| PASSWORD_METHODS.iter().position(|method| *method == rule.method);
        match (rank(self), rank(other)) {
            (Some(own), Some(other)) => own >= other,
            _ => {
                let own = self.options.iter().filter(|option| !option.starts_with("client"));
                self.method == other.method && own.eq(&other.options)
            }
        }
    }

    /// Returns the databases and the roles that both rules match.
    pub(super) fn common(&self, other: &Self) -> [Common; 2] {
        [self.common_databases(other), Common::of(&self.users, &other.users, &[])]
    }

    /// `all` does not match physical replication, and a file may name that.
    fn common_databases(&self, other: &Self) -> Common {
        let both = [&self.databases, &other.databases];
        let has_file = both.iter().any(|field| field.iter().any(|item| item.starts_with('@')));
        if has_file && self.databases != other.databases {
            return Common::Unknown;
        }
        let [(replication, own), (other_replication, other)]: [(Field, Field); 2] =
            both.map(|field| field.iter().cloned().partition(|item| item == REPLICATION));
        match Common::of(&own, &other, &["sameuser", "samerole", "samegroup"]) {
            Common::Exactly(names) if other_replication.is_empty() => Common::Exactly(names),
            Common::Exactly(names) => Common::Exactly([names, replication].concat()),
            Common::Unknown => Common::Unknown,
        }
    }

    /// Returns the address and the length of its prefix, unless it is a name or a keyword.
    fn range(&self) -> Option<(IpAddr, u32)> {
        let address = unquote(&self.address);
        let (ip, mask) = address.split_once(['/', ' '])?;
        let prefix = match mask.parse() {
            Ok(IpAddr::V4(mask)) => mask.to_bits().leading_ones(),
            Ok(IpAddr::V6(mask)) => mask.to_bits().leading_ones(),
            Err(_) => mask.parse().ok()?,
        };
        Some((ip.parse().ok()?, prefix))
    }

    pub(super) fn has_family_of(&self, ip: IpAddr) -> bool {
        self.range().is_none_or(|(own, _)| own.is_ipv4() == ip.is_ipv4())
    }

    pub(super) fn is_only_loopback(&self) -> bool {
        self.range().map_or(self.address == "localhost", |(ip, prefix)| {
            ip.is_loopback() && prefix >= if ip.is_ipv4() { 8 } else { 128 }
        })
    }

    /// Returns whether it matches clients at 127.0.0.1.
    pub(super) fn has_localhost(&self) -> bool {
        match self.range() {
            Some((IpAddr::V4(ip), prefix)) => {
                (ip.to_bits() ^ Ipv4Addr::LOCALHOST.to_bits()).leading_zeros() >= prefix
            }
            Some((IpAddr::V6(_), _)) => false,
            None => ["all", "samehost", "samenet", "localhost"].contains(&self.address.as_str()),
        }
    }

    /// Returns the rule for other connections.
    pub(super) fn at(&self, kind: &str, address: &str) -> Self {
        Self { kind: kind.into(), address: address.into(), ..self.clone() }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, databases, users, address, method, options } = self;
        let fields = [kind, &databases.join(","), &users.join(","), address, method];
        let fields = fields.into_iter().chain(options).filter(|field| !field.is_empty());
        out.write_str(&Vec::from_iter(fields.map(String::as_str)).join(" "))
    }
}
