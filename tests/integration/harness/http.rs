//! A minimal HTTP client for local test processes. It reads the whole response with a timeout, and opens one
//! connection per request unless the test uses a [`Connection`].
//!
//! Invariant: a request to a dead or frozen process returns `None` and never hangs.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// The timeout for connecting and for each read and write. It is generous so that a loaded machine does not
/// cause failures.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for best-effort requests. It is short because the caller also has to post to the other
/// replicas.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a GET request and returns the body if the status is 2xx.
pub(crate) fn get(address: SocketAddr, path: &str) -> Option<Vec<u8>> {
    body_if_success(get_with_status(address, path)?)
}

/// Sends a GET request and returns the status and body.
pub(crate) fn get_with_status(address: SocketAddr, path: &str) -> Option<(u16, Vec<u8>)> {
    send_and_receive(address, &format!("GET {path} HTTP/1.1\r\n"), &[], TIMEOUT)
}

fn body_if_success((status, body): (u16, Vec<u8>)) -> Option<Vec<u8>> {
    (200..300).contains(&status).then_some(body)
}

/// Posts JSON and returns the response body if the status is 2xx.
pub(crate) fn post_json(address: SocketAddr, path: &str, body: &[u8]) -> Option<Vec<u8>> {
    body_if_success(post(address, path, body)?)
}

/// Posts JSON and returns the response status and body.
pub(crate) fn post(address: SocketAddr, path: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
    send_and_receive(address, &post_request_head(path, body), body, TIMEOUT)
}

/// Posts JSON with a short timeout, so that a frozen process does not block the caller.
pub(crate) fn post_best_effort(address: SocketAddr, path: &str, body: &[u8]) {
    // Failed requests are not retried.
    let _ = send_and_receive(address, &post_request_head(path, body), body, SHORT_TIMEOUT);
}

/// A connection that is used for many requests and never opened again.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT).expect("the server is running");
        stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
        Self(BufReader::new(stream))
    }

    /// Posts JSON and returns the response status, or `None` if the server has closed the connection.
    pub(crate) fn post(&mut self, path: &str, body: &[u8]) -> Option<u16> {
        let head = format!("{}host: localhost\r\n\r\n", post_request_head(path, body));
        self.0.get_mut().write_all(&[head.as_bytes(), body].concat()).ok()?;
        let head: Vec<String> =
            (&mut self.0).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?;
        self.0.read_exact(&mut vec![0; length]).ok()?;
        head.first()?.split(' ').nth(1)?.parse().ok()
    }
}

fn post_request_head(path: &str, body: &[u8]) -> String {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n")
}

fn send_and_receive(
    address: SocketAddr,
    head: &str,
    body: &[u8],
    timeout: Duration,
) -> Option<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect_timeout(&address, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.set_write_timeout(Some(timeout)).ok()?;
    let mut request = format!("{head}host: {address}\r\nconnection: close\r\n\r\n").into_bytes();
    request.extend_from_slice(body);
    stream.write_all(&request).ok()?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).ok()?;
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
    let body = answer.split_off(end + 4);
    let status = std::str::from_utf8(answer.strip_prefix(b"HTTP/1.1 ")?.get(..3)?).ok()?;
    let is_chunked = String::from_utf8_lossy(&answer).contains("transfer-encoding: chunked");
    Some((status.parse().ok()?, if is_chunked { decode_chunked_body(&body)? } else { body }))
}

fn decode_chunked_body(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|bytes| bytes == b"\r\n")?;
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..end]).ok()?, 16).ok()?;
        if length == 0 {
            return Some(body);
        }
        body.extend_from_slice(rest[end + 2..].get(..length)?);
        rest = rest.get(end + length + 4..)?;
    }
}
