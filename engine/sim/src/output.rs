//! Splits the engine's output to a client into frames.

/// The raw bytes of a control line, or of a message with its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub bytes: Vec<u8>,
    /// For a message: its sid and the number in its payload.
    pub message: Option<(Vec<u8>, Option<u64>)>,
}

impl std::fmt::Display for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let preview = &self.bytes[..self.bytes.len().min(120)];
        write!(f, "{:?} ({} bytes)", String::from_utf8_lossy(preview), self.bytes.len())
    }
}

/// Splits `output` into frames. Returns `None` unless all of them are complete.
pub fn parse_frames(mut output: &[u8]) -> Option<Vec<Frame>> {
    let mut frames = Vec::new();
    while !output.is_empty() {
        let line_end = output.iter().position(|&b| b == b'\n')? + 1;
        let line = output[..line_end].strip_suffix(b"\r\n")?;
        let tokens: Vec<&[u8]> = line.split(|&b| b == b' ').collect();
        let (size, sizes) = match tokens[0] {
            b"MSG" => (parse_number(tokens.last()?)?, 1),
            b"HMSG" => (parse_number(tokens.last()?)?, 2),
            _ => {
                frames.push(Frame { bytes: output[..line_end].to_vec(), message: None });
                output = &output[line_end..];
                continue;
            }
        };
        let end = line_end + size + 2;
        let body = output.get(line_end..line_end + size)?;
        if output.get(end - 2..end)? != b"\r\n" || tokens.len() < 3 + sizes {
            return None;
        }
        let header_bytes = if sizes == 2 { parse_number(tokens[tokens.len() - 2])? } else { 0 };
        let message =
            (!body.starts_with(b"NATS/1.0 503")).then(|| (tokens[2].to_vec(), payload_number(&body[header_bytes..])));
        frames.push(Frame { bytes: output[..end].to_vec(), message });
        output = &output[end..];
    }
    Some(frames)
}

fn parse_number(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The number that starts a payload, as `payload` writes it.
pub fn payload_number(payload: &[u8]) -> Option<u64> {
    let rest = payload.strip_prefix(b"#")?;
    let end = rest.iter().position(|&b| b == b'#')?;
    std::str::from_utf8(&rest[..end]).ok()?.parse().ok()
}

/// A payload of about `size` bytes that starts with its number.
pub fn payload(number: u64, size: usize) -> Vec<u8> {
    let mut payload = format!("#{number}#").into_bytes();
    let filler = (number as u8).wrapping_mul(31);
    for at in payload.len()..size {
        payload.push(filler.wrapping_add(at as u8));
    }
    payload
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_split_into_frames() {
        let output = b"PING\r\nMSG a 1 r 5\r\n#7#\r\n\r\nHMSG a 2 2 5\r\nhh#8#\r\n-ERR 'x'\r\nHMSG r 9 12 12\r\nNATS/1.0 503\r\n";
        let frames = parse_frames(output).unwrap();
        let messages: Vec<_> = frames.iter().map(|frame| frame.message.clone()).collect();
        assert_eq!(messages, [None, Some((b"1".to_vec(), Some(7))), Some((b"2".to_vec(), Some(8))), None, None]);
        assert!(super::parse_frames(b"MSG a 1 5\r\nabc").is_none() && super::parse_frames(b"PING").is_none());
    }

    #[test]
    fn payload_number_round_trips() {
        assert_eq!(payload_number(&payload(12, 100)), Some(12));
        assert_eq!(payload(12, 100).len(), 100);
        assert_eq!(payload(12, 0), b"#12#");
    }
}
