//! Client sessions against server sessions: peer verification and data transfer.

use crate::tls_kit::*;
use natsfleet_driver::tls::{
    parse_pin, spki_sha256, MinVersion, TlsClient, TlsClientSpec, TlsError, TlsServer, TlsServerSpec, TlsSession,
};
use proptest::prelude::*;
use rcgen::{ExtendedKeyUsagePurpose, KeyPair};

fn client_spec(authority: &Authority) -> TlsClientSpec {
    TlsClientSpec { roots: authority.roots(), ..TlsClientSpec::default() }
}

/// Runs a handshake and returns the sessions, the server's result and the client's result.
fn run_handshake(
    server: &TlsServerSpec,
    client: &TlsClientSpec,
    host: &str,
) -> (SessionPair, Result<(), TlsError>, Result<(), TlsError>) {
    let mut sessions = SessionPair {
        accepted: TlsServer::build(server).unwrap().accept().unwrap(),
        dialled: TlsClient::build(client).unwrap().dial(host, &[]).unwrap(),
    };
    let (mut server_result, mut client_result) = (Ok(()), Ok(()));
    loop {
        let (hello, reply) = (session_output(&mut sessions.dialled), session_output(&mut sessions.accepted));
        if hello.is_empty() && reply.is_empty() {
            return (sessions, server_result, client_result);
        }
        server_result = server_result.and(sessions.accepted.receive(&hello));
        client_result = client_result.and(sessions.dialled.receive(&reply));
    }
}

struct SessionPair {
    accepted: TlsSession,
    dialled: TlsSession,
}

fn text(outcome: Result<(), TlsError>) -> String {
    outcome.map_or_else(|error| error.to_string(), |()| "no error".to_owned())
}

#[test]
fn peers_exchange_certificates() {
    let authority = Authority::new();
    let server = TlsServerSpec { verify: true, roots: authority.roots(), ..authority.spec() };
    let client = TlsClientSpec { certificates: vec![authority.client("route")], ..client_spec(&authority) };
    for min_version in [MinVersion::Tls12, MinVersion::Tls13] {
        let (sessions, server_result, client_result) =
            run_handshake(&server, &TlsClientSpec { min_version, ..client.clone() }, "localhost");
        assert_eq!((server_result, client_result), (Ok(()), Ok(())));
        assert!(!sessions.accepted.is_handshaking() && !sessions.dialled.is_handshaking());
        assert_eq!(sessions.dialled.version(), Some("1.3"));
        assert_eq!(sessions.dialled.cipher(), sessions.accepted.cipher());
        assert_eq!(sessions.accepted.peer_certificate_der().unwrap(), leaf_of(&client.certificates[0]).to_vec());
        assert_eq!(sessions.dialled.peer_certificate_der().unwrap(), leaf_of(&server.certificates[0]).to_vec());
        assert_eq!((sessions.dialled.buffered_bytes(), sessions.dialled.is_resumed()), (0, false));
    }
}

#[test]
fn fragmented_data_round_trips() {
    let authority = Authority::new();
    let (mut sessions, ..) = run_handshake(&authority.spec(), &client_spec(&authority), "localhost");
    let data = pattern(100_000);
    for to_server in [true, false] {
        let (from, to) = match to_server {
            true => (&mut sessions.dialled, &mut sessions.accepted),
            false => (&mut sessions.accepted, &mut sessions.dialled),
        };
        let (mut wire, mut plain) = (Vec::new(), Vec::new());
        from.encrypt(&data, &mut wire).unwrap();
        for piece in wire.chunks_mut(777) {
            to.decrypt(piece, &mut plain).unwrap();
        }
        assert!(plain == data);
    }
    sessions.dialled.close_notify();
    let alert = session_output(&mut sessions.dialled);
    sessions.accepted.receive(&alert).unwrap();
    assert!(sessions.accepted.is_peer_closed());
}

#[test]
fn certificate_must_match_host() {
    let authority = Authority::new();
    let server = TlsServerSpec { certificates: vec![authority.server("127.0.0.1")], ..TlsServerSpec::default() };
    for (host, is_valid) in [("127.0.0.1", true), ("127.0.0.2", false), ("localhost", false)] {
        let (_, server_result, client_result) = run_handshake(&server, &client_spec(&authority), host);
        assert_eq!(client_result.is_ok(), is_valid, "{host}");
        let (server_result, client_result) = (text(server_result), text(client_result));
        assert_eq!(is_valid, !client_result.contains("x509: "), "{host}: {client_result}");
        assert_eq!(is_valid, !server_result.contains("remote error: tls: "), "{host}: {server_result}");
    }
    assert!(TlsClient::build(&client_spec(&authority)).unwrap().dial("no name", &[]).is_err());
}

#[test]
fn wildcard_stands_for_one_whole_label() {
    let authority = Authority::new();
    for (pattern, host, is_valid) in [
        ("*.nats", "nats-0.nats", true),
        ("*.nats.example", "N_1.Nats.Example.", true),
        ("*.nats", "nats", false),
        ("*.nats", "a.b.nats", false),
        ("n*.nats.example", "n1.nats.example", false),
        ("*", "localhost", false),
        ("*.0.0.1", "127.0.0.1", false),
    ] {
        let server = TlsServerSpec { certificates: vec![authority.server(pattern)], ..TlsServerSpec::default() };
        let (_, _, client_result) = run_handshake(&server, &client_spec(&authority), host);
        assert_eq!(client_result.is_ok(), is_valid, "{pattern} for {host}");
    }
}

#[test]
fn untrusted_server_is_rejected_unless_insecure() {
    let (authority, untrusted) = (Authority::new(), Authority::new());
    let client = client_spec(&authority);
    let (_, server_result, client_result) = run_handshake(&untrusted.spec(), &client, "localhost");
    assert_eq!(text(client_result), "tls: failed to verify certificate: x509: certificate signed by unknown authority");
    assert!(text(server_result).starts_with("remote error: tls: "));
    let (sessions, _, client_result) =
        run_handshake(&untrusted.spec(), &TlsClientSpec { insecure: true, ..client }, "elsewhere");
    assert_eq!((client_result, sessions.dialled.is_handshaking()), (Ok(()), false));
}

#[test]
fn server_only_certificate_fails_client_auth() {
    let authority = Authority::new();
    let server = TlsServerSpec { verify: true, roots: authority.roots(), ..authority.spec() };
    let key = KeyPair::generate().unwrap();
    for (pair, fault) in [
        (None, "tls: client didn't provide a certificate"),
        (
            Some(authority.issue("route", &key, ExtendedKeyUsagePurpose::ServerAuth)),
            "tls: failed to verify certificate: x509: certificate specifies an incompatible key usage",
        ),
    ] {
        let client = TlsClientSpec { certificates: pair.into_iter().collect(), ..client_spec(&authority) };
        let (_, server_result, _) = run_handshake(&server, &client, "localhost");
        assert_eq!(text(server_result), fault);
    }
}

#[test]
fn server_key_must_match_pin() {
    let authority = Authority::new();
    let server = authority.spec();
    let own = spki_sha256(&leaf_of(&server.certificates[0])).unwrap();
    let other = parse_pin(&"ab".repeat(32)).unwrap();
    for (pins, is_valid) in [(vec![other, own], true), (vec![other], false)] {
        let client = TlsClientSpec { pinned_sha256: pins, ..client_spec(&authority) };
        let (_, _, client_result) = run_handshake(&server, &client, "localhost");
        assert_eq!(client_result, if is_valid { Ok(()) } else { Err(TlsError::NotPinned) });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn corrupt_server_response_never_panics(cut in 0usize..2000, noise in prop::collection::vec(any::<u8>(), 0..200), at in any::<prop::sample::Index>(), bit in 0u8..8) {
        let authority = Authority::new();
        let mut dialled = TlsClient::build(&client_spec(&authority)).unwrap().dial("localhost", &[]).unwrap();
        let mut accepted = TlsServer::build(&authority.spec()).unwrap().accept().unwrap();
        accepted.receive(&session_output(&mut dialled)).unwrap();
        let mut answer = session_output(&mut accepted);
        answer.truncate(cut.min(answer.len()));
        if !answer.is_empty() {
            let at = at.index(answer.len());
            answer[at] ^= 1 << bit;
        }
        answer.extend(noise);
        for piece in answer.chunks(61) {
            let _ = dialled.receive(piece);
        }
        session_output(&mut dialled);
        let _ = dialled.write_plain(b"PING\r\n");
        dialled.close_notify();
    }
}
