//! Tests of the S2 framing format.

use natsfleet_core::transport::s2::{Level, Reader, S2Error, Writer};

const S2: &[u8] = b"\xff\x06\x00\x00S2sTwO";
const SNAPPY: &[u8] = b"\xff\x06\x00\x00sNaPpY";
/// `PING\r\n` as an uncompressed chunk.
const PING: &[u8] = b"\x01\x0a\x00\x00\xab\x90\xcc\x24PING\r\n";

fn read(parts: &[&[u8]]) -> Result<Vec<u8>, S2Error> {
    let mut plain = Vec::new();
    Reader::default().read(&parts.concat(), 1 << 20, &mut plain)?;
    Ok(plain)
}

fn chunk(kind: u8, body: &[u8]) -> Vec<u8> {
    let [low, middle, high, _] = (body.len() as u32).to_le_bytes();
    [&[kind, low, middle, high], body].concat()
}

#[test]
fn each_flush_is_complete_stream() {
    let mut wire = Vec::new();
    let mut writer = Writer::default();
    writer.encode(&[b"PI", b"NG\r\n"], Level::Best, &mut wire);
    assert_eq!(wire, [S2, PING].concat());
    writer.encode(&[b"PING\r\n"], Level::None, &mut wire);
    assert_eq!(wire, [S2, PING, S2, PING].concat());
    writer.encode(&[b"", b""], Level::Fast, &mut wire);
    assert_eq!(wire.len(), 2 * (S2.len() + PING.len()), "empty input must write nothing");
}

#[test]
fn identifier_is_required_first_and_may_repeat() {
    assert_eq!(read(&[S2, PING, SNAPPY, SNAPPY, PING, S2]).unwrap(), b"PING\r\nPING\r\n");
    assert_eq!(read(&[PING]), Err(S2Error::NotS2));
    assert_eq!(read(&[b"PING\r\n"]), Err(S2Error::ChunkUnknown(b'P')));
    assert_eq!(read(&[b"\xff\x06\x00\x00S2sTwo"]), Err(S2Error::NotS2));
    assert_eq!(read(&[b"\xff\x07\x00\x00"]), Err(S2Error::NotS2), "must fail without waiting for the body");
}

#[test]
fn padding_is_skipped_without_buffering() {
    let mut reader = Reader::default();
    let mut plain = Vec::new();
    reader.read(&[S2, b"\xfe\xff\xff\xff"].concat(), 1, &mut plain).unwrap();
    for _ in 0..0xff_ffff / 0xffff {
        reader.read(&[0; 0xffff], 1, &mut plain).unwrap();
        assert_eq!(reader.buffered_bytes(), 0);
    }
    reader
        .read(
            &[&[0; 0xff_ffff % 0xffff], PING, &chunk(0x80, b""), &chunk(0x99, b"index"), PING].concat(),
            100,
            &mut plain,
        )
        .unwrap();
    assert_eq!(plain, b"PING\r\nPING\r\n");
}

#[test]
fn invalid_chunks_are_rejected() {
    for (kind, error) in [(0x02, S2Error::ChunkUnknown(2)), (0x7f, S2Error::ChunkUnknown(0x7f))] {
        assert_eq!(read(&[S2, &chunk(kind, b"abcd")]), Err(error));
    }
    assert_eq!(read(&[S2, &chunk(0, b"abc")]), Err(S2Error::ChunkTooShort));
    assert_eq!(read(&[S2, &chunk(1, b"abc")]), Err(S2Error::ChunkTooShort));
    assert_eq!(read(&[S2, &chunk(1, b"abcdPING\r\n")]), Err(S2Error::ChecksumMismatch));
    assert_eq!(read(&[S2, &chunk(0, b"abcd\x01\x01")]), Err(S2Error::BlockCorrupt));
}

#[test]
fn oversized_chunks_are_rejected_at_header() {
    for kind in [0, 1] {
        assert_eq!(read(&[S2, &[kind, 0xff, 0xff, 0xff]]), Err(S2Error::ChunkTooLong));
    }
    // A tiny block that declares a decoded size of 4 MiB + 1.
    assert_eq!(read(&[S2, &chunk(0, b"abcd\x81\x80\x80\x02")]), Err(S2Error::ChunkTooLong));
    assert_eq!(read(&[S2, b"\x01\x04\x00\x40"]), Ok(Vec::new()), "a 4 MiB chunk is within the limit");
}
