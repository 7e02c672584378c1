//! Compressed route traffic captured from nats-server 2.15.1: INFO, interest and messages. It covers every copy type
//! and repeat length.

use natsfleet_core::transport::s2::{Level, Reader, Writer};

const STREAMS: [(Level, &[u8]); 3] = [
    (Level::Fast, include_bytes!("real_fast.s2")),
    (Level::Better, include_bytes!("real_better.s2")),
    (Level::Best, include_bytes!("real_best.s2")),
];

fn read(stream: &[u8], piece: usize) -> Vec<u8> {
    let mut reader = Reader::default();
    let mut plain = Vec::new();
    for piece in stream.chunks(piece) {
        assert!(!reader.read(piece, usize::MAX, &mut plain).unwrap());
    }
    assert_eq!(reader.buffered_bytes(), 0, "the stream must end at a chunk boundary");
    plain
}

#[test]
fn decodes_nats_server_streams() {
    for (level, stream) in STREAMS {
        let plain = read(stream, stream.len());
        let text = String::from_utf8_lossy(&plain);
        assert!(text.starts_with("INFO {\"server_id\":\"N"), "{level:?}");
        assert_eq!(text.matches("RS+ $G region.").count(), 150, "{level:?}");
        assert!(text.contains(&format!("RMSG $G big 120000\r\n{}\r\n", "abc".repeat(40_000))), "{level:?}");
        assert_eq!(read(stream, 7), plain, "{level:?}");
    }
}

#[test]
fn compressed_size_is_close_to_nats_server() {
    for (level, stream) in STREAMS {
        let plain = read(stream, stream.len());
        let (mut fast, mut ours) = (Vec::new(), Vec::new());
        Writer::default().encode(&[&plain], Level::Fast, &mut fast);
        Writer::default().encode(&[&plain], level, &mut ours);
        assert!(ours.len() <= fast.len());
        assert!(ours.len() * 10 <= stream.len() * 11, "{level:?}: {} against {}", ours.len(), stream.len());
    }
}
