//! A protobuf request body, or a frame of a watch. An object that is accepted can be stored, and is
//! the same after it was sent as protobuf again.

use kontiki_api::catalogue;
use kontiki_json::Value;
use kontiki_schema::protobuf::{decode, encode, read_watch_frame};
use kontiki_schema::{Schema, Schemas, Strictness, check};

use crate::oracles::{assert_same, assert_storable};

pub(crate) fn run(input: &[u8]) {
    if let Ok(Some(frame)) = read_watch_frame(input) {
        assert!(frame.length <= input.len());
    }
    let Ok(decoded) = decode(input) else { return };
    assert_storable(&decoded.object);
    let Some(kind) = catalogue::by_api_version(&decoded.api_version, &decoded.kind) else {
        return;
    };
    let Some(schema) = Schemas::builtin().get(kind.group, kind.version, kind.kind) else {
        return;
    };
    let mut object = decoded.object;
    if check(schema, &mut object, Strictness::Ignore).is_ok() {
        assert_round_trip(schema, &decoded.api_version, &decoded.kind, &object);
    }
}

/// A checked object can be encoded, and decoded again. Protobuf cannot tell null from empty, so
/// only the second round trip must leave it unchanged.
pub(super) fn assert_round_trip(schema: &Schema, api_version: &str, kind: &str, object: &Value) {
    let round_trip = |object: &Value| {
        let body = encode(api_version, kind, object).expect("a checked object can be encoded");
        let mut read = decode(&body).expect("an encoded object can be read").object;
        check(schema, &mut read, Strictness::Ignore).expect("it still matches its schema");
        read
    };
    let once = round_trip(object);
    assert_same(&once, &round_trip(&once), "protobuf changes the object");
}
