//! The admin API, through raw HTTPS requests to a local cluster's supervisor.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod access;
mod configure;
mod requests;

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use quorate_runtime::tls::{Credentials, FOLDER};
use quorate_wire::identity::CertifiedRole;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::{TIMEOUT, unused_path};

/// A running cluster without PostgreSQL.
struct Api {
    up: Up,
    address: SocketAddr,
}

/// The status code and the JSON body, which is null if there is none.
type Response = (u16, Value);

impl Api {
    fn start(name: &str) -> Self {
        let up = Up::start_supervised(&unused_path(name));
        let address = fs::read_to_string(up.directory.join("api.txt")).unwrap().parse().unwrap();
        Self { up, address }
    }

    fn credentials(&self, role: CertifiedRole) -> Credentials {
        Credentials::new(self.up.directory.join(FOLDER), self.up.file().volume(), role)
    }

    fn config(&self, role: CertifiedRole) -> Arc<ClientConfig> {
        self.credentials(role).current().unwrap().client()
    }

    /// Sends `bytes`, and reads until the server closes the connection.
    fn exchange(&self, config: &Arc<ClientConfig>, bytes: &[u8]) -> io::Result<Response> {
        let socket = TcpStream::connect(self.address)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let connection = ClientConnection::new(Arc::clone(config), self.address.ip().into());
        let (mut stream, mut text) = (StreamOwned::new(connection.unwrap(), socket), String::new());
        let outcome = stream.write_all(bytes).and(stream.read_to_string(&mut text));
        let Some((head, body)) = text.split_once("\r\n\r\n") else {
            return Err(outcome.err().unwrap_or(io::ErrorKind::UnexpectedEof.into()));
        };
        Ok((head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default()))
    }

    /// Sends a request, such as `GET /v1/status`, as the operator.
    fn call(&self, line: &str, body: &str) -> Response {
        self.exchange(&self.config(CertifiedRole::Operator), &request(line, body)).unwrap()
    }
}

fn request(line: &str, body: &str) -> Vec<u8> {
    let headers = format!("Host: quorate\r\nConnection: close\r\nContent-Length: {}", body.len());
    format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").into()
}
