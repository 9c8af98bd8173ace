//! Plain HTTP, for admin servers. Requests are text, since some tests send what no HTTP library would.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a request as it is, and returns the whole response. The server must close the connection after it.
pub fn exchange(address: &str, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address.parse()?, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).with_context(|| format!("no response from {address}"))?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Returns the body of the response. Any status other than 200 is an error.
pub fn request(method: &str, address: &str, path: &str, token: Option<&str>, body: &str) -> Result<String> {
    let authorization = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
    // With HTTP/1.0, the response has no chunks and ends with the connection.
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\n{authorization}Content-Length: {}",
        body.len()
    );
    let response = exchange(address, &format!("{head}\r\n\r\n{body}"))?;
    let (head, body) = response.split_once("\r\n\r\n").context("not an HTTP response")?;
    let status = head.split(' ').nth(1).unwrap_or_default();
    ensure!(status == "200", "{path}: status {status}: {body}");
    Ok(body.to_owned())
}

pub fn get(address: &str, path: &str) -> Result<String> {
    request("GET", address, path, None, "")
}
