//! Many clients that connect at the same moment, each with a full TLS handshake and its own user JWT.
//!
//! Like a client library, a client whose attempt fails tries again. Those attempts are counted.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::sign::Signer;
use rustls::{ClientConfig, ClientConnection, SignatureScheme};
use rustls_pki_types::{PrivatePkcs8KeyDer, ServerName};

use super::CpuMeter;
use crate::connection::{Target, Transport};
use crate::epoll::Epoll;
use crate::failure::{Failure, Result};
use crate::process;
use crate::report::Report;
use crate::socket::start_connecting;

/// A run fails if no client logs in for this long.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// Sockets opened before the others are served again. Clients on separate machines would not wait for each other.
const OPENS_MAX: usize = 256;
/// The PKCS #8 encoding of an Ed25519 key, up to its 32-byte seed.
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const BASE64URL: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The clients to connect.
pub struct ReconnectPlan {
    /// A file with one line per client: its user JWT, a space, and its Ed25519 seed in hexadecimal.
    pub users: PathBuf,
    /// How many clients may be connecting at a time.
    pub at_once: usize,
    /// Whether clients stay connected until the end, or leave once they have logged in.
    pub stay: bool,
}

struct User {
    jwt: String,
    signer: Box<dyn Signer>,
}

/// One connection attempt.
struct Attempt {
    stream: TcpStream,
    /// `None` until INFO has arrived.
    tls: Option<ClientConnection>,
    received: Vec<u8>,
}

enum Progress {
    Waiting,
    LoggedIn,
    Failed(String),
}

/// Connects every user and reports the time until the last one has its PONG.
pub fn run(target: &Target, plan: &ReconnectPlan, pids: &[u32]) -> Result<Report> {
    let Transport::Tls(config) = &target.transport else {
        return Err(Failure::Usage("reconnect needs --transport tls".into()));
    };
    let mut config = ClientConfig::clone(config);
    config.resumption = Resumption::disabled();
    let (config, users, address) = (Arc::new(config), read_users(&plan.users)?, target.address);
    process::raise_file_limit();

    let mut epoll = Epoll::new()?;
    let mut attempts: Vec<Option<Attempt>> = users.iter().map(|_| None).collect();
    let mut queued: Vec<usize> = (0..users.len()).rev().collect();
    let (mut connected, mut ready, mut login_seconds) = (Vec::new(), Vec::new(), Vec::new());
    let (mut connecting, mut retries, mut last_error) = (0, 0, String::new());
    let meter = CpuMeter::start(pids)?;
    let begin = Instant::now();
    let mut last_login = begin;
    while login_seconds.len() < users.len() {
        for _ in 0..OPENS_MAX.min(plan.at_once - connecting) {
            let Some(index) = queued.pop() else { break };
            let stream = start_connecting(address)?;
            epoll.watch(&stream, index)?;
            attempts[index] = Some(Attempt { stream, tls: None, received: Vec::new() });
            connecting += 1;
        }
        let may_open = !queued.is_empty() && connecting < plan.at_once;
        let timeout = if may_open { Duration::ZERO } else { Duration::from_secs(1) };
        epoll.wait(timeout, |event| ready.push(event.token))?;
        for index in ready.drain(..) {
            let Some(attempt) = &mut attempts[index] else { continue };
            match attempt.advance(&users[index], &config, address).unwrap_or_else(|e| Progress::Failed(e.to_string())) {
                Progress::Waiting => continue,
                Progress::LoggedIn => {
                    last_login = Instant::now();
                    login_seconds.push((last_login - begin).as_secs_f64());
                    connected.extend(attempts[index].take().filter(|_| plan.stay));
                }
                Progress::Failed(error) => {
                    (attempts[index], last_error) = (None, error);
                    queued.push(index);
                    retries += 1;
                }
            }
            connecting -= 1;
        }
        if last_login.elapsed() > STALL_LIMIT {
            let count = login_seconds.len();
            return Err(Failure::ServerError(format!("no PONG after {count} logins; last error: {last_error}")));
        }
    }
    let mut report = Report::new();
    meter.finish(&mut report)?;
    report
        .number("seconds", (last_login - begin).as_secs_f64())
        .number("median_seconds", login_seconds[login_seconds.len() / 2])
        .count("messages", users.len() as u64)
        .count("retries", retries)
        .text("last_retry", &last_error)
        .count("pss_connected", process::proportional_bytes(pids)?);
    drop(connected);
    Ok(report)
}

impl Attempt {
    /// Reads and writes until the socket would block.
    fn advance(&mut self, user: &User, config: &Arc<ClientConfig>, address: SocketAddr) -> io::Result<Progress> {
        let tls = match &mut self.tls {
            Some(tls) => tls,
            None => {
                if !read_available(&mut self.stream, &mut self.received)? {
                    return Ok(Progress::Failed("closed before INFO".into()));
                }
                if !self.received.ends_with(b"\r\n") {
                    return Ok(Progress::Waiting);
                }
                let connect = connect_frame(user, &std::mem::take(&mut self.received))?;
                let name = ServerName::IpAddress(address.ip().into());
                let tls = self.tls.insert(ClientConnection::new(config.clone(), name).map_err(io::Error::other)?);
                // Buffered until the handshake is complete.
                tls.writer().write_all(connect.as_bytes())?;
                tls
            }
        };
        loop {
            while tls.wants_write() {
                if unless_blocked(tls.write_tls(&mut self.stream))?.is_none() {
                    return Ok(Progress::Waiting);
                }
            }
            let Some(length) = unless_blocked(tls.read_tls(&mut self.stream))? else {
                return Ok(Progress::Waiting);
            };
            tls.process_new_packets().map_err(io::Error::other)?;
            let is_open = length > 0 && read_available(&mut tls.reader(), &mut self.received)?;
            let text = String::from_utf8_lossy(&self.received);
            if text.lines().any(|line| line == "PONG") {
                return Ok(Progress::LoggedIn);
            }
            if !is_open || text.contains("-ERR") {
                return Ok(Progress::Failed(format!("closed after {text:?}")));
            }
        }
    }
}

/// Appends all available input to `received`. Returns false at EOF.
fn read_available(source: &mut impl Read, received: &mut Vec<u8>) -> io::Result<bool> {
    Ok(unless_blocked(source.read_to_end(received))?.is_none())
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

/// Returns CONNECT, with the signature of the nonce in `info`, and PING.
fn connect_frame(user: &User, info: &[u8]) -> io::Result<String> {
    let info = String::from_utf8_lossy(info);
    let nonce = info.split_once("\"nonce\":\"").and_then(|(_, rest)| rest.split_once('"'));
    let (nonce, _) = nonce.ok_or_else(|| io::Error::other(format!("no nonce in {info:?}")))?;
    let (jwt, sig) = (&user.jwt, base64url(&user.signer.sign(nonce.as_bytes()).map_err(io::Error::other)?));
    Ok(format!(
        "CONNECT {{\"verbose\":false,\"pedantic\":false,\"tls_required\":true,\"lang\":\"rust\",\"version\":\"1.0.0\",\
         \"protocol\":1,\"echo\":true,\"headers\":true,\"no_responders\":true,\"jwt\":\"{jwt}\",\"sig\":\"{sig}\"}}\r\n\
         PING\r\n"
    ))
}

fn read_users(path: &Path) -> Result<Vec<User>> {
    let text = fs::read_to_string(path).map_err(Failure::io("reading --users"))?;
    let users: Option<Vec<User>> = text.lines().map(parse_user).collect();
    users
        .filter(|users| !users.is_empty())
        .ok_or_else(|| Failure::Usage(format!("{}: expected lines of a JWT and a hexadecimal seed", path.display())))
}

fn parse_user(line: &str) -> Option<User> {
    let (jwt, seed) = line.split_once(' ')?;
    let mut der = PKCS8_PREFIX.to_vec();
    for at in (0..seed.len()).step_by(2) {
        der.push(u8::from_str_radix(seed.get(at..at + 2)?, 16).ok()?);
    }
    let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from(der)).ok()?.choose_scheme(&[SignatureScheme::ED25519])?;
    Some(User { jwt: jwt.into(), signer })
}

fn base64url(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let bits = chunk.iter().fold(0, |bits, &byte| bits << 8 | usize::from(byte)) << (8 * (3 - chunk.len()));
        text.extend((0..=chunk.len()).map(|at| char::from(BASE64URL[bits >> (18 - 6 * at) & 63])));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64url_has_no_padding() {
        assert_eq!([&b"f"[..], b"fo", b"foo", b"\xfb\xff"].map(base64url), ["Zg", "Zm8", "Zm9v", "-_8"]);
    }

    #[test]
    fn connect_carries_the_signed_nonce() {
        // The key of test 2 in RFC 8032, whose message is "r" and whose signature begins with 92 a0 09.
        let user = parse_user("a.b.c 4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb").unwrap();
        let frame = connect_frame(&user, b"INFO {\"nonce\":\"r\"}\r\n").unwrap();
        assert!(frame.contains("\"jwt\":\"a.b.c\",\"sig\":\"kqAJ"), "{frame}");
        assert!(connect_frame(&user, b"INFO {}\r\n").is_err());
        assert!(parse_user("a.b.c 4ccd").is_none());
    }
}
