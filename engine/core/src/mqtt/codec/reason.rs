//! MQTT 5 reason codes, under their names in the specification.

use crate::protocol::errors::CloseReason;

pub(crate) const SUCCESS: u8 = 0x00;
pub(crate) const NO_SUBSCRIPTION_EXISTED: u8 = 0x11;
/// Also the lowest code that reports a failure.
pub(crate) const UNSPECIFIED_ERROR: u8 = 0x80;
pub(crate) const MALFORMED_PACKET: u8 = 0x81;
pub(crate) const PROTOCOL_ERROR: u8 = 0x82;
pub(crate) const UNSUPPORTED_PROTOCOL_VERSION: u8 = 0x84;
pub(crate) const CLIENT_IDENTIFIER_NOT_VALID: u8 = 0x85;
pub(crate) const NOT_AUTHORIZED: u8 = 0x87;
pub(crate) const SERVER_UNAVAILABLE: u8 = 0x88;
pub(crate) const SERVER_BUSY: u8 = 0x89;
pub(crate) const SERVER_SHUTTING_DOWN: u8 = 0x8B;
pub(crate) const BAD_AUTHENTICATION_METHOD: u8 = 0x8C;
pub(crate) const KEEP_ALIVE_TIMEOUT: u8 = 0x8D;
pub(crate) const SESSION_TAKEN_OVER: u8 = 0x8E;
pub(crate) const TOPIC_FILTER_INVALID: u8 = 0x8F;
pub(crate) const TOPIC_NAME_INVALID: u8 = 0x90;
pub(crate) const PACKET_IDENTIFIER_NOT_FOUND: u8 = 0x92;
pub(crate) const RECEIVE_MAXIMUM_EXCEEDED: u8 = 0x93;
pub(crate) const TOPIC_ALIAS_INVALID: u8 = 0x94;
pub(crate) const PACKET_TOO_LARGE: u8 = 0x95;
pub(crate) const QUOTA_EXCEEDED: u8 = 0x97;
pub(crate) const ADMINISTRATIVE_ACTION: u8 = 0x98;
pub(crate) const QOS_NOT_SUPPORTED: u8 = 0x9B;

/// The codes that PUBACK and PUBREC may have.
pub(crate) const OF_RECEIPT: &[u8] = &[0x00, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99];
/// The codes that PUBREL and PUBCOMP may have.
pub(crate) const OF_RELEASE: &[u8] = &[SUCCESS, PACKET_IDENTIFIER_NOT_FOUND];

/// Returns the code that tells a client why the server closes its connection, if it can still be told. CONNACK and
/// DISCONNECT allow different codes.
pub(crate) fn for_close(reason: CloseReason, is_connack: bool) -> Option<u8> {
    use CloseReason::*;
    Some(match reason {
        AuthenticationFailure
        | AuthenticationExpired
        | CredentialsRevoked
        | MissingAccount
        | ProxyRequired
        | ProxyNotTrusted => NOT_AUTHORIZED,
        MaximumConnectionsExceeded | MaximumAccountConnectionsExceeded | MaximumSubscriptionsExceeded => QUOTA_EXCEEDED,
        MaximumMessagePayloadExceeded => PACKET_TOO_LARGE,
        MqttStorageFailure | InternalError | ServerShutdown | DuplicateClientId | Kicked if is_connack => {
            SERVER_UNAVAILABLE
        }
        InternalError => UNSPECIFIED_ERROR,
        MqttStorageFailure => SERVER_BUSY,
        ServerShutdown => SERVER_SHUTTING_DOWN,
        DuplicateClientId => SESSION_TAKEN_OVER,
        Kicked => ADMINISTRATIVE_ACTION,
        StaleConnection => KEEP_ALIVE_TIMEOUT,
        _ => return None,
    })
}

/// Returns the CONNACK return code of MQTT 3.1.1. It has none for invalid packets.
pub(crate) fn to_return_code(code: u8) -> Option<u8> {
    Some(match code {
        SUCCESS => 0,
        UNSUPPORTED_PROTOCOL_VERSION => 1,
        CLIENT_IDENTIFIER_NOT_VALID => 2,
        SERVER_UNAVAILABLE | QUOTA_EXCEEDED => 3,
        NOT_AUTHORIZED => 5,
        QOS_NOT_SUPPORTED => 0x10, // as in nats-server
        _ => return None,
    })
}
