//! The version of PostgreSQL's binaries.

/// A release, such as 15.18. The minor number of a beta is zero.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Version {
    pub(crate) major: u32,
    pub(crate) minor: u32,
}

impl Version {
    /// Parses the output of `postgres --version`.
    pub(crate) fn parse(words: &str) -> Option<Self> {
        let number = |text: &str| text.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok();
        let release = words.split(' ').nth(2)?;
        let minor = release.split_once('.').and_then(|(_, minor)| number(minor));
        Some(Self { major: number(release)?, minor: minor.unwrap_or_default() })
    }

    /// Returns whether it ignores the entries of a free space map that lie beyond the end of their
    /// table. A crash can leave those, because the WAL does not record a table's growth.
    pub(crate) const fn tolerates_lost_growth(self) -> bool {
        matches!((self.major, self.minor), (14, 12..) | (15, 7..) | (16, 3..) | (17.., _))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_from_may_2024_on_tolerate_lost_growth() {
        let tolerates = |release| {
            let words = format!("postgres (PostgreSQL) {release} (Debian 15.18-0+deb12u1)");
            Version::parse(&words).map(Version::tolerates_lost_growth)
        };
        assert_eq!(["13.23", "15.6", "16beta3", "16.2"].map(tolerates), [Some(false); 4]);
        assert_eq!(["14.12", "15.18", "16.3-custom", "19devel"].map(tolerates), [Some(true); 4]);
    }
}
