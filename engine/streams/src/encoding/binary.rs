//! Little-endian fields of entries, checkpoints, WAL records and Raft packets.

/// Reads little-endian integers and byte strings. Methods return `None` if the input is too short.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

macro_rules! numbers {
    ($($name:ident),*) => {
        $(
            #[inline]
            pub(crate) fn $name(&mut self) -> Option<$name> {
                let (number, rest) = self.0.split_first_chunk()?;
                self.0 = rest;
                Some($name::from_le_bytes(*number))
            }
        )*
    };
}

impl<'a> Reader<'a> {
    numbers!(u8, u16, u32, u64, i64);

    #[inline]
    pub(crate) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads a length-prefixed byte string.
    pub(crate) fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()? as usize;
        self.bytes(length)
    }
}

/// Writes a length-prefixed byte string for [`Reader::string`].
pub(crate) fn push_string(out: &mut Vec<u8>, string: &[u8]) {
    out.extend_from_slice(&(string.len() as u32).to_le_bytes());
    out.extend_from_slice(string);
}

pub(crate) fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Writes `number` as its difference from `previous`. A small difference of either sign takes few bytes.
pub(crate) fn push_difference(out: &mut Vec<u8>, previous: i64, number: i64) {
    let difference = number.wrapping_sub(previous);
    push_varint(out, ((difference << 1) ^ (difference >> 63)) as u64);
}

pub(crate) fn read_difference(rest: &mut &[u8], previous: i64) -> Option<i64> {
    let encoded = read_varint(rest)?;
    Some(previous.wrapping_add((encoded >> 1) as i64 ^ -((encoded & 1) as i64)))
}

/// Appends to a buffer.
pub(crate) struct Writer<'a>(pub(crate) &'a mut Vec<u8>);

impl Writer<'_> {
    pub(crate) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes a length-prefixed byte string.
    pub(crate) fn string(&mut self, bytes: &[u8]) {
        push_string(self.0, bytes);
    }
}
