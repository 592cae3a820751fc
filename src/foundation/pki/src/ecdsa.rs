//! The second form of a certificate. If the ECDSA signature (r, s) is valid, so is (r, n − s), and
//! computing it needs no key. Verifiers accept only DER, so no other byte can be changed.

/// The orders n of P-256 and P-384, the curves that the TLS stack verifies.
const ORDERS: [&str; 2] = [
    "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
    "ffffffffffffffffffffffffffffffffffffffffffffffffc7634d81f4372ddf581a0db248b0a77aecec196accc52973",
];

/// The certificate with the other valid signature, as DER; `None` unless it is signed with ECDSA.
pub fn with_negated_signature(certificate: &[u8]) -> Option<Vec<u8>> {
    let parts = yasna::parse_der(certificate, |reader| {
        reader.read_sequence(|fields| {
            let signed = fields.next().read_der()?;
            let algorithm = fields.next().read_der()?;
            Ok((signed, algorithm, fields.next().read_bitvec_bytes()?.0))
        })
    });
    let (signed, algorithm, signature) = parts.ok()?;
    let numbers = yasna::parse_der(&signature, |reader| {
        reader.read_sequence(|fields| {
            let r = fields.next().read_bigint_bytes()?.0;
            Ok((r, fields.next().read_bigint_bytes()?.0))
        })
    });
    let (r, s) = numbers.ok()?;
    // A certificate does not name the curve of its issuer, but r is a random number below its
    // order.
    let mut orders = ORDERS.iter().filter_map(|order| hex::decode(order).ok());
    let order = orders.find(|order| subtract(order, &r).is_some())?;
    let negated = subtract(&order, &s)?;
    let signature = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_bigint_bytes(&r, true);
            fields.next().write_bigint_bytes(&negated, true);
        });
    });
    Some(yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_der(&signed);
            fields.next().write_der(&algorithm);
            fields
                .next()
                .write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}

/// The difference of big-endian numbers; `None` if it is negative.
fn subtract(minuend: &[u8], subtrahend: &[u8]) -> Option<Vec<u8>> {
    let mut difference = minuend.to_vec();
    let mut digits = subtrahend.iter().rev().copied();
    let mut borrow = false;
    for byte in difference.iter_mut().rev() {
        (*byte, borrow) = byte.borrowing_sub(digits.next().unwrap_or(0), borrow);
    }
    (!borrow && digits.all(|digit| digit == 0)).then_some(difference)
}
