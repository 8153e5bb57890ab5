//! The flags for the addresses from which PostgreSQL clients may connect.

use clap::Args;
use quorate_proxy::access::AddressRange;
use quorate_spec::database_settings::RuleChanges;

use super::up::Resettable;

#[derive(Args, Debug)]
pub(super) struct RuleArgs {
    /// Admit only PostgreSQL clients from these addresses [default: unchanged; all if new]
    ///
    /// The list replaces the saved one. It also applies to clients on 127.0.0.1, but not to
    /// `quorate pg psql` or to direct connections.
    #[arg(long, value_name = "CIDR,...|all", value_delimiter = ',')]
    #[arg(value_parser = |text: &str| parse(text, "all"))]
    #[arg(help_heading = "Connections")]
    allow: Vec<Resettable<AddressRange>>,
    /// Refuse PostgreSQL clients from these addresses, even if allowed [default: unchanged; none if
    /// new]
    #[arg(long, value_name = "CIDR,...|none", value_delimiter = ',')]
    #[arg(value_parser = |text: &str| parse(text, "none"))]
    #[arg(help_heading = "Connections")]
    deny: Vec<Resettable<AddressRange>>,
}

/// Parses a range, or the `keyword` that clears the list.
fn parse(text: &str, keyword: &str) -> Result<Option<AddressRange>, String> {
    if text.trim().eq_ignore_ascii_case(keyword) {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error| format!("{error}, or `{keyword}`"))
}

impl RuleArgs {
    pub(super) fn changes(&self) -> RuleChanges {
        // Beside other ranges, `all` includes them and `none` adds nothing to them.
        let allow = self.allow.iter().copied().collect::<Option<Vec<_>>>().unwrap_or_default();
        let deny = self.deny.iter().flatten().copied().collect();
        RuleChanges {
            allow: (!self.allow.is_empty()).then_some(allow),
            deny: (!self.deny.is_empty()).then_some(deny),
        }
    }
}
