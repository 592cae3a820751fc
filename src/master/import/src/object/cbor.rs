//! Decodes the CBOR in which the feature gate `CBORServingAndStorage` stores custom resources.
//! Upstream writes texts as byte strings, and every item with its length.

use kontiki_json::{Map, Number, Value};
use kontiki_schema::DEPTH_MAX;

/// The tag of self-described CBOR.
pub(super) const MAGIC: &[u8] = b"\xd9\xd9\xf7";

/// `None` if the bytes are not one item that JSON can express.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Value> {
    item(&mut bytes, DEPTH_MAX).filter(|_| bytes.is_empty())
}

fn item(input: &mut &[u8], levels_left: usize) -> Option<Value> {
    let head = *input.split_off_first()?;
    let (major_type, info) = (head >> 5, head & 31);
    let argument = match info {
        0..24 => u64::from(info),
        24..28 => {
            let bytes = input.split_off(..1_usize << (info - 24))?.iter();
            bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
        }
        _ => return None,
    };
    let float = |number| Number::from_f64(number).map(Value::Number);
    let mut nested = || item(input, levels_left.checked_sub(1)?);
    match (major_type, info) {
        (0, _) => Some(argument.into()),
        (1, _) => Some((-1 - i64::try_from(argument).ok()?).into()),
        (2 | 3, _) => {
            let text = input.split_off(..usize::try_from(argument).ok()?)?;
            Some(String::from_utf8_lossy(text).into_owned().into())
        }
        (4, _) => Option::from_iter((0..argument).map(|_| nested())).map(Value::Array),
        (5, _) => {
            let mut fields = Map::new();
            for _ in 0..argument {
                fields.insert(nested()?.as_str()?.to_owned(), nested()?);
            }
            Some(Value::Object(fields))
        }
        (7, 20 | 21) => Some((info == 21).into()),
        (7, 22) => Some(Value::Null),
        (7, 25) => float(half_precision(argument as u16)),
        (7, 26) => float(f32::from_bits(argument as u32).into()),
        (7, 27) => float(f64::from_bits(argument)),
        _ => None,
    }
}

fn half_precision(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match i32::from(bits >> 10 & 31) {
        0 => fraction * 2_f64.powi(-24),
        31 => f64::INFINITY,
        exponent => (1024.0 + fraction) * 2_f64.powi(exponent - 25),
    };
    if bits >> 15 == 1 {
        -magnitude
    } else {
        magnitude
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_and_depths_beyond_the_input_are_refused() {
        assert_eq!(decode(b"\x82\x01\x20"), Some(kontiki_json::json!([1, -1])));
        let deep = [vec![0x81; 100_000], vec![0]].concat();
        let endless = b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff\x00";
        for bytes in [
            &deep[..],
            endless,
            b"\x45ab",
            b"\xa1\x01\x01",
            b"\x01\x01",
            b"\xf9\x7c\x00",
        ] {
            assert_eq!(decode(bytes), None);
        }
    }
}
