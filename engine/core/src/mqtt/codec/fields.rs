//! The field types of MQTT packets.

use crate::mqtt::codec::PacketError;

const TRUNCATED: PacketError = PacketError::malformed("a field extends beyond its packet");

/// The unread part of a packet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8], PacketError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(taken)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], PacketError> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, PacketError> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, PacketError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, PacketError> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, PacketError> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads a variable byte integer. `None` means that the input ends within it.
    #[inline]
    pub(crate) fn partial_varint(&mut self) -> Option<Result<u32, PacketError>> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8().ok()?;
            value |= u32::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Some(Ok(value));
            }
        }
        Some(Err(PacketError::malformed("a variable byte integer has more than four bytes")))
    }

    /// Reads a variable byte integer of MQTT 5, which must have its shortest form.
    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u32, PacketError> {
        let before = self.0;
        let value = self.partial_varint().unwrap_or(Err(TRUNCATED))?;
        check_shortest(before.get(..before.len() - self.0.len()).unwrap_or(&[])).map(|()| value)
    }

    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8], PacketError> {
        let length = self.u16()?;
        self.take(length.into())
    }

    #[inline]
    pub(crate) fn text(&mut self) -> Result<&'a [u8], PacketError> {
        let text = self.binary()?;
        is_text(text).then_some(text).ok_or(PacketError::malformed("a string is not UTF-8 or has a control character"))
    }

    #[inline]
    pub(crate) fn packet_id(&mut self) -> Result<u16, PacketError> {
        Some(self.u16()?).filter(|&id| id != 0).ok_or(PacketError::protocol("the packet identifier is 0"))
    }

    pub(crate) fn end(self) -> Result<(), PacketError> {
        self.0.is_empty().then_some(()).ok_or(PacketError::malformed("the packet is longer than its fields"))
    }
}

/// Checks that the bytes of a variable byte integer do not end with a needless zero.
#[inline]
pub(super) fn check_shortest(digits: &[u8]) -> Result<(), PacketError> {
    match digits {
        [_, .., 0] => Err(PacketError::malformed("a variable byte integer is longer than its value needs")),
        _ => Ok(()),
    }
}

/// Whether every client accepts this as a string. The specification lets receivers disconnect on control characters and
/// non-characters, so a stored message that had one could lock a subscriber out.
#[inline]
pub(crate) fn is_text(bytes: &[u8]) -> bool {
    let is_allowed =
        |c: char| !c.is_control() && !('\u{FDD0}'..='\u{FDEF}').contains(&c) && c as u32 & 0xFFFE != 0xFFFE;
    bytes.iter().all(|byte| matches!(byte, b' '..=b'~'))
        || std::str::from_utf8(bytes).is_ok_and(|text| text.chars().all(is_allowed))
}

#[inline]
pub(crate) fn push_varint(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a string or binary field, cut to the longest length that the format allows.
pub(crate) fn push_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(bytes.get(..length.into()).unwrap_or(bytes));
}
