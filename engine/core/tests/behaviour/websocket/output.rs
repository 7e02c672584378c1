//! Encoder tests: headers, compression and browser frame size limits.

use natsfleet_core::transport::websocket::{Flate, WsCodec, WsOptions};

use super::peer::*;

const BROWSER: WsOptions = WsOptions { frame_bytes_max: Some(4096), ..PLAIN };

fn encode(options: WsOptions, chunks: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    WsCodec::new(options).encode(chunks, &mut Flate::new(), &mut out);
    out
}

fn shapes(bytes: &[u8]) -> Vec<(u8, usize)> {
    sent_frames(bytes).iter().map(|frame| (frame.first, frame.payload.len())).collect()
}

/// Generates data that deflates to slightly over half its size.
fn hex_noise(len: usize) -> Vec<u8> {
    let mut state = 1u64;
    (0..len)
        .map(|_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            b"0123456789abcdef"[(state >> 60) as usize]
        })
        .collect()
}

#[test]
fn plain_output_is_one_binary_message() {
    assert_eq!(encode(PLAIN, &[b"PING", b"", b"\r\n"]), b"\x82\x06PING\r\n");
    assert_eq!(shapes(&encode(PLAIN, &[&[0; 100_000]])), [(0x82, 100_000)]);
    assert_eq!(encode(PLAIN, &[]), b"");
}

#[test]
fn browser_frames_are_limited_to_4096_bytes() {
    assert_eq!(shapes(&encode(BROWSER, &[&[0; 5000], &[0; 5000]])), [(0x82, 4096), (0x82, 4096), (0x82, 1808)]);
    assert!(WsCodec::new(BROWSER).can_send_zero_copy(4096));
    assert!(!WsCodec::new(BROWSER).can_send_zero_copy(4097));
}

#[test]
fn compression_starts_above_64_bytes() {
    let codec = WsCodec::new(COMPRESSED);
    assert!(!codec.should_compress(64) && codec.can_send_zero_copy(64));
    assert!(codec.should_compress(65) && !codec.can_send_zero_copy(65));
    assert!(!WsCodec::new(PLAIN).should_compress(65));
    assert_eq!(shapes(&encode(COMPRESSED, &[&[b'x'; 64]])), [(0x82, 64)]);
    let compressed = encode(COMPRESSED, &[&[b'x'; 40], &[b'x'; 25]]);
    assert_eq!(compressed[0], 0xc2);
    assert!(compressed.len() < 20);
    assert_eq!(reassemble(&compressed), [b'x'; 65]);
}

#[test]
fn compressed_output_is_fragmented_for_browsers() {
    let noise = hex_noise(12_000);
    let sent = encode(WsOptions { compress: true, ..BROWSER }, &[&noise]);
    let frames = shapes(&sent);
    assert_eq!(frames[0], (0x42, 4096));
    assert_eq!(frames[1].0, 0x80);
    assert_eq!(frames.len(), 2);
    assert_eq!(reassemble(&sent), noise);
}

#[test]
fn compressed_output_is_not_fragmented_for_safari() {
    let noise = hex_noise(12_000);
    let sent = encode(WsOptions { compress: true, fragment_compressed: false, ..BROWSER }, &[&noise]);
    let frames = shapes(&sent);
    assert_eq!(frames.len(), 1);
    assert_eq!(frames[0].0, 0xc2);
    assert_eq!(reassemble(&sent), noise);
}

#[test]
fn incompressible_output_is_sent_plain() {
    let mut state = 7u64;
    let noise: Vec<u8> = (0..1000)
        .map(|_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        })
        .collect();
    assert_eq!(shapes(&encode(COMPRESSED, &[&noise])), [(0x82, 1000)]);
}

#[test]
fn large_flush_is_split_into_bounded_messages() {
    let text = b"MSG subject 1 11\r\nhello world\r\n".repeat(10_000);
    let sent = encode(COMPRESSED, &[&text]);
    for frame in sent_frames(&sent) {
        assert_eq!(frame.first, 0xc2);
        assert!(inflate(&frame.payload).len() <= 65_536);
    }
    assert_eq!(reassemble(&sent), text);
    let small = encode(WsOptions { message_bytes_max: 1000, ..COMPRESSED }, &[&text]);
    for frame in sent_frames(&small) {
        assert!(inflate(&frame.payload).len() <= 1000);
    }
    assert_eq!(reassemble(&small), text);
}
