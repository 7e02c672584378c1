//! Decoding of compressed messages: valid input, size limits and corrupt data.

use natsfleet_core::transport::websocket::{Flate, WsCodec, WsError, WsOptions, INFLATED_PAUSE_BYTES};

use super::peer::*;

const SMALL: WsOptions = WsOptions { message_bytes_max: 2_000, ..COMPRESSED };

fn exceeds_limit(frames: &[Frame]) -> bool {
    decode_frames(SMALL, frames).error == Some(WsError::PayloadExceeded)
}

#[test]
fn compressed_and_plain_messages_mix() {
    let output = decode_frames(
        COMPRESSED,
        &[Frame::deflated(b"PING\r\n"), Frame::binary(b"PONG\r\n"), Frame::deflated(b""), Frame::deflated(b"+OK\r\n")],
    );
    assert_eq!(output, DecodeOutput { nats: b"PING\r\nPONG\r\n+OK\r\n".to_vec(), ..DecodeOutput::default() });
}

#[test]
fn compressed_fragments_interleave_with_control_frames() {
    let compressed = deflate(b"PUB a 5\r\nhello\r\n");
    let (head, tail) = compressed.split_at(5);
    let output = decode_frames(
        COMPRESSED,
        &[
            Frame::binary(head).rsv(4).not_last(),
            Frame::new(PING, b"x"),
            Frame::new(CONTINUATION, tail).not_last(),
            Frame::new(CONTINUATION, b""),
        ],
    );
    assert_eq!(output.nats, b"PUB a 5\r\nhello\r\n");
    assert_eq!(output.control, b"\x8a\x01x");
}

#[test]
fn data_after_final_deflate_block_is_ignored() {
    let mut ended = deflate(b"PING\r\n");
    ended.extend([0, 0, 0xff, 0xff, 1, 0, 0, 0xff, 0xff]);
    ended.extend(b"anything");
    let output = decode_frames(COMPRESSED, &[Frame::binary(&ended).rsv(4), Frame::deflated(b"PONG\r\n")]);
    assert_eq!(output, DecodeOutput { nats: b"PING\r\nPONG\r\n".to_vec(), ..DecodeOutput::default() });
}

#[test]
fn invalid_deflate_is_rejected() {
    let whole = deflate(&b"PING\r\n".repeat(20));
    for payload in [&b"\xff\xff\xff\xff"[..], b"", &whole[..5], &whole[..whole.len() - 1]] {
        let output = decode_frames(COMPRESSED, &[Frame::binary(payload).rsv(4)]);
        assert_eq!(output.error, Some(WsError::CompressedDataCorrupt), "{payload:02x?}");
        assert!(output.control.starts_with(b"\x88\x1c\x03\xefcorrupt"));
    }
}

#[test]
fn inflated_size_is_limited() {
    assert_eq!(decode_frames(SMALL, &[Frame::deflated(&[b'x'; 2000])]).nats, [b'x'; 2000]);
    assert!(exceeds_limit(&[Frame::deflated(&[b'x'; 2001])]));
    assert!(exceeds_limit(&[Frame::deflated(&[b'x'; 1 << 20])]));
    let two_messages = [Frame::deflated(&[b'x'; 2000]), Frame::deflated(&[b'y'; 2000])];
    assert_eq!(decode_frames(SMALL, &two_messages).nats.len(), 4000);
}

#[test]
fn compressed_size_is_limited_to_eight_times_max() {
    let empty_blocks = [0, 0, 0, 0xff, 0xff].repeat(3200);
    assert_eq!(empty_blocks.len(), 16_000);
    let mut fits = Frame::binary(&empty_blocks[..15_996]).rsv(4);
    fits.payload.truncate(15_996);
    fits.payload.splice(15_995.., [0]);
    assert_eq!(decode_frames(SMALL, &[fits]), DecodeOutput::default());
    assert!(exceeds_limit(&[Frame::binary(&[0; 16_001]).rsv(4)]));
    let fragment = |opcode| Frame::new(opcode, &empty_blocks[..4_000]).not_last();
    let mut fragments = vec![fragment(BINARY).rsv(4)];
    fragments.extend((0..3).map(|_| fragment(CONTINUATION)));
    assert_eq!(decode_frames(SMALL, &fragments), DecodeOutput::default());
    fragments.push(Frame::new(CONTINUATION, b"\0"));
    assert!(exceeds_limit(&fragments));
}

#[test]
fn compressed_limit_uses_declared_length() {
    let output = decode_chunks(SMALL, [&b"\xc2\xff\0\0\x01\0\0\0\0\0abcd"[..]]);
    assert_eq!(output.error, Some(WsError::PayloadExceeded));
    assert_eq!(output.error.unwrap().status(), 1009);
    let large = WsOptions { message_bytes_max: 1 << 40, ..COMPRESSED };
    let output = decode_chunks(large, [&b"\xc2\xff\0\0\0\0\x04\0\0\x01abcd"[..]]);
    assert_eq!(output.error, Some(WsError::PayloadExceeded));
}

#[test]
fn limits_do_not_apply_to_plain_messages() {
    assert_eq!(decode_frames(SMALL, &[Frame::binary(&[b'x'; 50_000])]).nats.len(), 50_000);
}

#[test]
fn decompression_bombs_are_decoded_incrementally() {
    let bomb = Frame::deflated(&vec![b'x'; 1 << 20]).to_bytes();
    let input = bomb.repeat(64);
    let mut codec = WsCodec::new(COMPRESSED);
    let (mut flate, mut control) = (Flate::new(), Vec::new());
    let (mut consumed, mut calls) = (0, 0);
    while consumed < input.len() {
        let mut out = Vec::new();
        let decoded = codec.decode(&input[consumed..], &mut flate, &mut out, &mut control).unwrap();
        assert!(out.len() <= 2 * INFLATED_PAUSE_BYTES);
        consumed += decoded.consumed;
        calls += 1;
    }
    assert_eq!(calls, 64);
}
