//! Reads and writes the protobuf wire format: tags, varints and length-delimited fields.

use super::ProtobufError;

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
const BYTES: u8 = 2;
const FIXED32: u8 = 5;

pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_tag(out: &mut Vec<u8>, number: u32, wire_type: u8) {
    put_varint(out, u64::from(number) << 3 | u64::from(wire_type));
}

/// A signed number in two's complement, as for `int32` and `int64`.
pub(super) fn put_int(out: &mut Vec<u8>, number: u32, value: i64) {
    put_tag(out, number, VARINT);
    put_varint(out, value.cast_unsigned());
}

pub(super) fn put_double(out: &mut Vec<u8>, number: u32, value: f64) {
    put_tag(out, number, FIXED64);
    out.extend_from_slice(&value.to_le_bytes());
}

pub(super) fn put_bytes(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    put_length(out, number, bytes.len());
    out.extend_from_slice(bytes);
}

/// Starts a field of `length` bytes, which the caller appends.
pub(super) fn put_length(out: &mut Vec<u8>, number: u32, length: usize) {
    put_tag(out, number, BYTES);
    put_varint(out, length as u64);
}

/// The number of bytes that [`put_bytes`] appends.
pub(super) fn bytes_field_len(number: u32, length: usize) -> usize {
    // A varint has seven bits in each byte.
    let varint_len = |value: u64| (value | 1).ilog2() as usize / 7 + 1;
    varint_len(u64::from(number) << 3) + varint_len(length as u64) + length
}

/// An encoded field.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field<'a> {
    pub(super) number: u32,
    value: WireValue<'a>,
}

#[derive(Clone, Copy, Debug)]
enum WireValue<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32,
    Bytes(&'a [u8]),
}

impl<'a> Field<'a> {
    pub(super) fn int(self) -> Result<i64, ProtobufError> {
        match self.value {
            WireValue::Varint(v) => Ok(v.cast_signed()),
            _ => Err(ProtobufError::Malformed("wrong wireType for an integer")),
        }
    }

    pub(super) fn double(self) -> Result<f64, ProtobufError> {
        match self.value {
            WireValue::Fixed64(v) => Ok(f64::from_bits(v)),
            _ => Err(ProtobufError::Malformed("wrong wireType for a double")),
        }
    }

    pub(super) fn bytes(self) -> Result<&'a [u8], ProtobufError> {
        match self.value {
            WireValue::Bytes(v) => Ok(v),
            _ => Err(ProtobufError::Malformed("wrong wireType for bytes")),
        }
    }

    /// Bytes that are not UTF-8 become U+FFFD, as in JSON. Upstream's kubelets send them in
    /// termination messages.
    pub(super) fn string(self) -> Result<String, ProtobufError> {
        Ok(String::from_utf8_lossy(self.bytes()?).into_owned())
    }

    /// The numbers of a packed list, or a single number.
    pub(super) fn packed_ints(self) -> Result<Vec<i64>, ProtobufError> {
        let WireValue::Bytes(bytes) = self.value else {
            return Ok(vec![self.int()?]);
        };
        let mut reader = WireReader::new(bytes);
        let mut ints = Vec::new();
        while !reader.rest.is_empty() {
            ints.push(reader.varint()?.cast_signed());
        }
        Ok(ints)
    }
}

/// An iterator over the fields of a message.
#[derive(Debug)]
pub(super) struct WireReader<'a> {
    rest: &'a [u8],
}

impl<'a> WireReader<'a> {
    pub(super) fn new(message: &'a [u8]) -> Self {
        WireReader { rest: message }
    }

    /// The next field, known or unknown.
    pub(super) fn next_field(&mut self) -> Result<Option<Field<'a>>, ProtobufError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).ok().filter(|n| *n > 0);
        let number = number.ok_or(ProtobufError::Malformed("illegal tag"))?;
        let value = match (tag & 7) as u8 {
            VARINT => WireValue::Varint(self.varint()?),
            FIXED64 => {
                let (bytes, rest) = self.rest.split_first_chunk::<8>().ok_or(TRUNCATED)?;
                self.rest = rest;
                WireValue::Fixed64(u64::from_le_bytes(*bytes))
            }
            BYTES => {
                let length = usize::try_from(self.varint()?).map_err(|_| TRUNCATED)?;
                let (bytes, rest) = self.rest.split_at_checked(length).ok_or(TRUNCATED)?;
                self.rest = rest;
                WireValue::Bytes(bytes)
            }
            FIXED32 => {
                self.rest = self.rest.get(4..).ok_or(TRUNCATED)?;
                WireValue::Fixed32
            }
            // Kubernetes does not use the wire types of protobuf groups.
            _ => return Err(ProtobufError::Malformed("illegal wireType")),
        };
        Ok(Some(Field { number, value }))
    }

    fn varint(&mut self) -> Result<u64, ProtobufError> {
        let mut value = 0u64;
        for (i, byte) in self.rest.iter().enumerate().take(10) {
            value |= u64::from(byte & 0x7f) << (7 * i);
            if byte & 0x80 == 0 {
                self.rest = &self.rest[i + 1..];
                return Ok(value);
            }
        }
        Err(if self.rest.len() < 10 {
            TRUNCATED
        } else {
            ProtobufError::Malformed("integer overflow")
        })
    }
}

const TRUNCATED: ProtobufError = ProtobufError::Malformed("unexpected EOF");
