//! Tests of the tree, with `serde_json` as the reference.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{Malformed, Map, Value, from_value, json, to_value};

const TEXT: &str = r#"{"a":[1,-2,1.5e+300,18446744073709551615,[null,{"b":{}}],{"c":true}],"d":{"e":"\"}\\","f":{"g":"ü\n"}},"h{":false}"#;

fn encoded(text: &str) -> Value {
    Value::from_encoded(text.to_owned().into()).unwrap()
}

fn object(value: &Value) -> &Map {
    value.as_object().unwrap()
}

#[test]
fn an_encoded_object_reads_like_a_parsed_one() {
    let reference: serde_json::Value = TEXT.parse().unwrap();
    for text in [TEXT.to_owned(), format!(" {reference:#}\n")] {
        assert_eq!(serde_json::to_value(encoded(&text)).unwrap(), reference);
        assert_eq!(encoded(&text), text.parse::<Value>().unwrap());
    }
    assert_eq!(
        TEXT.parse::<Value>().unwrap().to_string(),
        reference.to_string()
    );
    assert_eq!(object(&encoded(TEXT)).encoded_depth(), Some(5));
    assert!(object(&encoded(r#"{"a":{ }}"#)["a"]).is_empty());
}

#[test]
fn a_change_copies_its_path_and_keeps_the_text_of_the_rest() {
    let old = encoded(r#"{"spec":{ "z":1, "a":{} },"status":{"a":{"b":1},"c":{ "d":2 }}}"#);
    let mut new = old.clone();
    new["status"]["a"]["b"] = 2.into();
    assert!(
        new["spec"]
            .as_object_mut()
            .unwrap()
            .remove("none")
            .is_none()
    );
    let expected = r#"{"spec":{ "z":1, "a":{} },"status":{"a":{"b":2},"c":{ "d":2 }}}"#;
    assert_eq!(new.to_string(), expected);
    assert_eq!(old["status"]["a"]["b"], 1);
    assert!(object(&new["status"]["c"]).is_same_as(object(&old["status"]["c"])));
    assert!(!object(&new["status"]).is_same_as(object(&old["status"])));
    assert_ne!(new, old);
}

#[test]
fn a_clone_of_a_built_object_does_not_see_changes() {
    let mut first = json!({"a": {"b": [{"c": 1}]}});
    let second = first.clone();
    *first.pointer_mut("/a/b/0/c").unwrap() = 2.into();
    assert_eq!(second, json!({"a": {"b": [{"c": 1}]}}));
    assert_eq!(first, json!({"a": {"b": [{"c": 2}]}}));
}

#[test]
fn damaged_text_is_refused_or_read_without_a_panic() {
    for end in 0..TEXT.len() {
        let cut = Value::from_encoded(TEXT.as_bytes()[..end].into());
        assert_eq!(cut, Err(Malformed::Unbalanced));
        for byte in *b"{}[]\",:\\x0\xff" {
            let mut text = TEXT.as_bytes().to_vec();
            text[end] = byte;
            let read =
                Value::from_encoded(text.clone().into()).map(|v| serde_json::to_value(v).unwrap());
            if let Ok(reference) = serde_json::from_slice(&text) {
                assert_eq!(read, Ok(reference));
            }
        }
    }
    let nested = |lists| format!(r#"{{"a":{}{}}}"#, "[".repeat(lists), "]".repeat(lists));
    assert_eq!(encoded(&nested(126)), nested(126).parse::<Value>().unwrap());
    assert_eq!(
        Value::from_encoded(nested(127).into()),
        Err(Malformed::TooDeep)
    );
}

#[test]
fn maps_of_any_size_behave_like_a_sorted_map() {
    let (mut map, mut reference) = (Map::new(), BTreeMap::new());
    // The map grows beyond a list, becomes empty, and grows again.
    for step in 0..900_u32 {
        let name = (step * 37 % 101).to_string();
        if step / 300 == 1 {
            assert_eq!(map.remove(&name), reference.remove(&name));
        } else {
            let earlier = reference.insert(name.clone(), Value::from(step));
            assert_eq!(map.insert(name.clone(), step.into()), earlier);
        }
        assert_eq!(map.get(&name), reference.get(&name));
        assert!(map.iter().eq(&reference) && map.iter().rev().eq(reference.iter().rev()));
    }
}

#[test]
fn pointers_follow_rfc_6901() {
    let value = json!({"a/b": {"~": [1, 2]}, "": 3});
    let reference = serde_json::to_value(&value).unwrap();
    for pointer in [
        "",
        "/",
        "a",
        "/a~1b/~0/1",
        "/a~1b/~0/01",
        "/a~1b/~0/+1",
        "/a~1b/~0/2",
        "//",
    ] {
        let expected = reference.pointer(pointer).map(ToString::to_string);
        assert_eq!(
            value.pointer(pointer).map(ToString::to_string),
            expected,
            "{pointer}"
        );
    }
}

#[test]
fn rust_values_convert_as_through_text() {
    #[derive(Serialize, Deserialize)]
    enum Shape {
        Unit,
        Newtype(Option<u8>),
        Tuple(i8, char),
        Struct {
            by_port: BTreeMap<u16, f64>,
            raw: Box<RawValue>,
        },
    }
    let text = r#"["Unit",{"Newtype":null},{"Tuple":[-1,"c"]},{"Struct":{"by_port":{"80":0.5},"raw":{"a":[1]}}}]"#;
    let shapes: Vec<Shape> = from_value(text.parse().unwrap()).unwrap();
    assert_eq!(serde_json::to_string(&shapes).unwrap(), text);
    assert_eq!(to_value(&shapes).unwrap().to_string(), text);
    assert!(from_value::<Shape>(json!({"Newtype": 256})).is_err());
    assert!(from_value::<(u8, u8)>(json!([1, 2, 3])).is_err());
}

#[test]
fn the_macro_takes_expressions_as_keys_and_values() {
    let (name, none) = (String::from("k"), None::<u8>);
    let value = json!({name.to_uppercase(): -1, &name: [1 + 1, none, {}, [],], "z": [1, 2].len(),});
    assert_eq!(value.to_string(), r#"{"K":-1,"k":[2,null,{},[]],"z":2}"#);
}
