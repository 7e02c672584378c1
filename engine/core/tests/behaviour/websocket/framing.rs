//! Tests of the WebSocket framing and close rules.

use natsfleet_core::transport::websocket::WsError;

use super::peer::*;

fn decode_error(frames: &[Frame]) -> String {
    decode_error_with(PLAIN, frames)
}

fn decode_error_with(options: natsfleet_core::transport::websocket::WsOptions, frames: &[Frame]) -> String {
    let output = decode_frames(options, frames);
    let error = output.error.expect("a decode error");
    let reply = sent_frames(&output.control).pop().expect("a close frame");
    assert_eq!(reply.first, 0x88);
    assert_eq!(reply.payload[..2], error.status().to_be_bytes());
    assert_eq!(reply.payload[2..], *error.to_string().as_bytes());
    format!("{} {error}", error.status())
}

fn close(status: u16, text: &[u8]) -> Frame {
    Frame::new(CLOSE, &[&status.to_be_bytes(), text].concat())
}

#[test]
fn text_and_binary_are_both_nats_bytes() {
    let output = decode_frames(PLAIN, &[Frame::new(TEXT, b"PING\r\n"), Frame::binary(b"\xff\xfe"), Frame::binary(b"")]);
    assert_eq!(output, DecodeOutput { nats: b"PING\r\n\xff\xfe".to_vec(), ..DecodeOutput::default() });
}

#[test]
fn fragments_interleave_with_control_frames() {
    let output = decode_frames(
        PLAIN,
        &[
            Frame::binary(b"PI").not_last(),
            Frame::new(PING, b"hello"),
            Frame::new(CONTINUATION, b"N").not_last(),
            Frame::new(PONG, b"ignored"),
            Frame::new(CONTINUATION, b"G\r\n"),
            Frame::binary(b"PONG\r\n"),
        ],
    );
    assert_eq!(output.nats, b"PING\r\nPONG\r\n");
    assert_eq!(output.control, b"\x8a\x05hello");
}

#[test]
fn partial_payload_is_emitted() {
    let bytes = Frame::binary(&[b'x'; 1000]).to_bytes();
    let output = decode_chunks(PLAIN, [&bytes[..500]]);
    assert_eq!(output.nats, [b'x'; 492]);
}

#[test]
fn pong_echoes_ping_payload() {
    assert_eq!(decode_frames(PLAIN, &[Frame::new(PING, b"")]).control, b"\x8a\x00");
    assert_eq!(decode_frames(PLAIN, &[Frame::new(PING, &[7; 125])]).control, [&b"\x8a\x7d"[..], &[7; 125]].concat());
}

#[test]
fn non_minimal_lengths_are_accepted() {
    let two = b"\x82\xfe\x00\x06\0\0\0\0PING\r\n";
    let eight = b"\x82\xff\0\0\0\0\0\0\0\x06\0\0\0\0PING\r\n";
    assert_eq!(decode_chunks(PLAIN, [&two[..], &eight[..]]).nats, b"PING\r\nPING\r\n");
}

#[test]
fn reserved_bits_are_rejected() {
    assert_eq!(decode_error(&[Frame::binary(b"x").rsv(2)]), "1002 RSV2 and RSV3 must be clear");
    assert_eq!(decode_error(&[Frame::binary(b"x").rsv(1)]), "1002 RSV2 and RSV3 must be clear");
    assert_eq!(decode_error_with(COMPRESSED, &[Frame::deflated(b"x").rsv(6)]), "1002 RSV2 and RSV3 must be clear");
}

#[test]
fn compression_must_have_been_negotiated() {
    let text = "1002 compressed frame received without negotiated permessage-deflate";
    assert_eq!(decode_error(&[Frame::deflated(b"x")]), text);
    assert_eq!(decode_error(&[Frame::new(PING, b"x").rsv(4)]), text);
}

#[test]
fn unmasked_frame_is_rejected() {
    assert_eq!(decode_error(&[Frame::binary(b"x").unmasked()]), "1002 mask bit missing");
    assert_eq!(decode_error(&[Frame::new(3, b"").unmasked()]), "1002 mask bit missing");
}

#[test]
fn no_masking_rejects_masked_frames() {
    let options = natsfleet_core::transport::websocket::WsOptions { masked_input: false, ..PLAIN };
    assert_eq!(decode_frames(options, &[Frame::binary(b"PING\r\n").unmasked()]).nats, b"PING\r\n");
    assert_eq!(
        decode_error_with(options, &[Frame::binary(b"PING\r\n")]),
        "1002 mask bit set although no masking was agreed"
    );
}

#[test]
fn unknown_opcodes_are_rejected() {
    assert_eq!(decode_error(&[Frame::new(3, b"")]), "1002 unknown opcode 3");
    assert_eq!(decode_error(&[Frame::new(15, b"")]), "1002 unknown opcode 15");
}

#[test]
fn invalid_control_frames_are_rejected() {
    let too_long = "1002 control frame length bigger than maximum allowed of 125 bytes";
    assert_eq!(decode_error(&[Frame::new(PING, &[0; 126])]), too_long);
    assert_eq!(decode_error(&[Frame::new(PING, &[0; 126]).not_last()]), too_long);
    let fragmented = "1002 control frame does not have final bit set";
    assert_eq!(decode_error(&[Frame::new(CLOSE, b"").not_last()]), fragmented);
    assert_eq!(decode_error_with(COMPRESSED, &[Frame::new(PING, b"x").not_last().rsv(4)]), fragmented);
    let compressed = "1002 control frame must not be compressed";
    assert_eq!(decode_error_with(COMPRESSED, &[Frame::new(PING, b"x").rsv(4)]), compressed);
}

#[test]
fn out_of_sequence_fragments_are_rejected() {
    let continuation = "1002 invalid continuation frame";
    assert_eq!(decode_error(&[Frame::new(CONTINUATION, b"x")]), continuation);
    assert_eq!(decode_error(&[Frame::binary(b"x"), Frame::new(CONTINUATION, b"y")]), continuation);
    assert_eq!(
        decode_error_with(COMPRESSED, &[Frame::deflated(b"x").not_last(), Frame::new(CONTINUATION, b"y").rsv(4)]),
        continuation
    );
    assert_eq!(
        decode_error(&[Frame::binary(b"x").not_last(), Frame::new(TEXT, b"y")]),
        "1002 new message started before final frame for previous message was received"
    );
}

#[test]
fn length_is_limited_to_63_bits() {
    let output = decode_chunks(PLAIN, [&b"\x82\xff\x80\0\0\0\0\0\0\0"[..]]);
    assert_eq!(output.error, Some(WsError::LengthInvalid));
    assert_eq!(output.error.unwrap().to_string(), "invalid 64-bit payload length");
    let output = decode_chunks(PLAIN, [&b"\x82\xff\x7f\xff\xff\xff\xff\xff\xff\xff\0\0\0\0PING\r\n"[..]]);
    assert_eq!(output, DecodeOutput { nats: b"PING\r\n".to_vec(), ..DecodeOutput::default() });
}

#[test]
fn output_before_error_is_kept() {
    let output = decode_frames(PLAIN, &[Frame::binary(b"PING\r\n"), Frame::new(PING, b"a"), Frame::new(3, b"")]);
    assert_eq!(output.nats, b"PING\r\n");
    assert_eq!(output.error, Some(WsError::OpcodeUnknown(3)));
    assert_eq!(output.control, b"\x8a\x01a\x88\x12\x03\xeaunknown opcode 3");
}

#[test]
fn close_is_echoed() {
    let output = decode_frames(PLAIN, &[Frame::binary(b"PING\r\n"), close(1000, b"bye")]);
    assert_eq!(
        output,
        DecodeOutput {
            nats: b"PING\r\n".to_vec(),
            control: b"\x88\x05\x03\xe8bye".to_vec(),
            closed: true,
            error: None
        }
    );
    assert_eq!(decode_frames(PLAIN, &[Frame::new(CLOSE, b"")]).control, b"\x88\x00");
    let longest = decode_frames(PLAIN, &[close(1000, &[b'b'; 123])]);
    assert_eq!(longest.control, [&b"\x88\x7d\x03\xe8"[..], &[b'b'; 123]].concat());
}

#[test]
fn input_after_close_is_ignored() {
    let output = decode_frames(PLAIN, &[close(1000, b""), Frame::new(3, b""), Frame::binary(b"PING\r\n")]);
    assert_eq!(output, DecodeOutput { control: b"\x88\x02\x03\xe8".to_vec(), closed: true, ..DecodeOutput::default() });
}

#[test]
fn close_status_is_validated() {
    for status in [1000, 1001, 1002, 1003, 1007, 1008, 1009, 1010, 1011, 1012, 1013, 1014, 3000, 4999] {
        assert!(decode_frames(PLAIN, &[close(status, b"bye")]).closed, "{status}");
    }
    for status in [0, 999, 1004, 1005, 1006, 1015, 1016, 2999, 5000, 65_535] {
        assert_eq!(decode_error(&[close(status, b"bye")]), format!("1002 invalid close status code {status}"));
    }
    assert_eq!(decode_error(&[Frame::new(CLOSE, b"x")]), "1002 close frame payload cannot be 1 byte");
}

#[test]
fn non_utf8_close_reason_gets_1007() {
    let output = decode_frames(PLAIN, &[close(1000, b"\xff\xfe")]);
    assert!(output.closed);
    assert_eq!(output.control, b"\x88\x22\x03\xefinvalid utf8 body in close frame");
    assert_eq!(decode_error(&[close(999, b"\xff\xfe")]), "1002 invalid close status code 999");
}
