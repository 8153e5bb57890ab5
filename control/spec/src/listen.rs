//! The addresses to listen at, as users write them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Parses an IP address, with or without brackets, or `localhost`. Other names are refused, because
/// their addresses may change.
pub fn parse_ip(text: &str) -> Result<IpAddr, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    let inner = text.strip_circumfix('[', ']').unwrap_or(text);
    inner.parse().map_err(|_| {
        format!("{text:?} is not `localhost` or an IP address without a port, such as 0.0.0.0")
    })
}

/// Parses `[ADDRESS:]PORT`. Without an address, only this machine can connect.
pub fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let local = || {
        let (host, port) = text.split_once(':').unwrap_or(("", text));
        let ip = if host.is_empty() { Ipv4Addr::LOCALHOST.into() } else { parse_ip(host).ok()? };
        Some(SocketAddr::new(ip, port.parse().ok()?))
    };
    text.parse().ok().or_else(local).ok_or_else(|| {
        format!(
            "{text:?} is not a port with an optional IP address, such as 7400, 0.0.0.0:7400 or \
             [::1]:7400"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_and_a_missing_address_mean_loopback() {
        for text in ["7400", ":7400", "localhost:7400", " 127.0.0.1:7400"] {
            assert_eq!(parse_address(text), Ok((Ipv4Addr::LOCALHOST, 7400).into()), "{text}");
        }
        for text in ["", "::1", "localhost", "db:7400", "10.0.0.1", ":70000"] {
            assert!(parse_address(text).is_err(), "{text}");
        }
        assert_eq!(parse_ip("LocalHost"), Ok(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(parse_ip("[::1]").ok(), "::1".parse().ok());
        assert!(parse_ip("localhost:5432").is_err());
    }
}
