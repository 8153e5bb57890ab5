//! A serde adapter that reads and writes addresses as `host:port`.
//!
//! Use `#[serde(with = "quorate_runtime::hosts::text")]` on a [`SocketAddr`], or on an `Option` or
//! a `Vec` of them. An `Option` also needs `#[serde(default)]`.

use std::fmt;
use std::net::SocketAddr;

use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that consists of addresses.
pub trait Addresses {
    /// The same shape, with [`HostPort`] in place of each address.
    type Text: Serialize + DeserializeOwned;

    /// Wraps each address.
    fn to_text(&self) -> Self::Text;

    /// Unwraps each address.
    fn from_text(text: Self::Text) -> Self;
}

/// An address that is serialized as `host:port`.
#[derive(Clone, Copy, Debug)]
pub struct HostPort(SocketAddr);

/// Serializes `value` with names in place of aliases.
pub fn serialize<T: Addresses, S: Serializer>(value: &T, out: S) -> Result<S::Ok, S::Error> {
    value.to_text().serialize(out)
}

/// Deserializes addresses that may have host names.
pub fn deserialize<'de, T: Addresses, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::Text::deserialize(from).map(T::from_text)
}

impl Serialize for HostPort {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&super::display(self.0))
    }
}

impl<'de> Deserialize<'de> for HostPort {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_str(HostPortVisitor)
    }
}

/// An error from a visitor points at the invalid element. Any other points at its whole list.
struct HostPortVisitor;

impl Visitor<'_> for HostPortVisitor {
    type Value = HostPort;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a socket address such as \"db1.example.com:7001\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<HostPort, E> {
        super::parse(text).map(HostPort).map_err(E::custom)
    }
}

impl Addresses for SocketAddr {
    type Text = HostPort;

    fn to_text(&self) -> HostPort {
        HostPort(*self)
    }

    fn from_text(text: HostPort) -> Self {
        text.0
    }
}

impl<T: Addresses> Addresses for Option<T> {
    type Text = Option<T::Text>;

    fn to_text(&self) -> Self::Text {
        self.as_ref().map(T::to_text)
    }

    fn from_text(text: Self::Text) -> Self {
        text.map(T::from_text)
    }
}

impl<T: Addresses> Addresses for Vec<T> {
    type Text = Vec<T::Text>;

    fn to_text(&self) -> Self::Text {
        self.iter().map(T::to_text).collect()
    }

    fn from_text(text: Self::Text) -> Self {
        text.into_iter().map(T::from_text).collect()
    }
}
