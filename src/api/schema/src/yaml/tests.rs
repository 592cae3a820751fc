//! Tests of the YAML parser: YAML 1.1 scalars, aliases, limits and duplicate keys.

use kontiki_json::json;

use super::*;
use crate::MEMORY_BYTES_MAX;

fn value(text: &str) -> Value {
    parse(text.as_bytes()).expect(text)
}

#[test]
fn scalars_are_parsed_as_in_kubernetes() {
    for (text, expected) in [
        ("a", json!("a")),
        ("", json!(null)),
        ("~", json!(null)),
        ("yes", json!(true)),
        ("Off", json!(false)),
        ("!!binary YQ==", json!("a")),
        ("12", json!(12)),
        ("-12", json!(-12)),
        ("+1_000", json!(1000)),
        ("0644", json!(420)),
        ("0o17", json!(15)),
        ("0x1F", json!(31)),
        ("-0b11", json!(-3)),
        ("18446744073709551615", json!(u64::MAX)),
        ("1.5", json!(1.5)),
        ("1e3", json!(1000)),
        ("0778", json!(778)),
        ("1.2.3", json!("1.2.3")),
        ("100m", json!("100m")),
        ("2026-01-02", json!("2026-01-02")),
        ("-", json!([null])),
        ("--", json!("--")),
        ("0x", json!("0x")),
        (".inf", json!(".inf")),
        ("\"12\"", json!("12")),
        ("!!str 12", json!("12")),
        ("!!int \"12\"", json!(12)),
        ("|\n a\n b\n", json!("a\nb\n")),
    ] {
        assert_eq!(value(text), expected, "{text:?}");
    }
}

#[test]
fn documents_are_objects_with_text_keys() {
    let text = "---\na: &x {b: 1}\n1: *x\ntrue: # why\n- <<: *x\n  b: 2\n- <<: [*x, {c: 3}]\n";
    let expected = json!({"a": {"b": 1}, "1": {"b": 1}, "true": [{"b": 2}, {"b": 1, "c": 3}]});
    assert_eq!(value(text), expected);
    assert_eq!(value("# nothing"), Value::Null);
    assert_eq!(value(r#"{"a":"\ud83d\ude00"}"#), json!({"a": "😀"}));
    for text in [
        "a: 1\n---\nb: 1",
        "[a]: 1",
        "null: 1",
        "a: *b",
        "a: [",
        "&a [*a]",
        "<<: 1",
    ] {
        assert!(parse(text.as_bytes()).is_err(), "{text:?}");
    }
    let error = parse(b"a: 1\nb: ]").unwrap_err().to_string();
    assert!(error.starts_with("line 2: "), "{error}");
}

#[test]
fn aliases_count_for_the_budget() {
    let mut bomb = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
    for i in 1..12 {
        let aliases = vec![format!("*a{}", i - 1); 10].join(", ");
        bomb += &format!("a{i}: &a{i} [{aliases}]\n");
    }
    assert_eq!(parse(bomb.as_bytes()), Err(LimitExceeded::Memory.into()));

    let long = format!(
        "a: &a {}\nb: [{}]\n",
        "x".repeat(1 << 20),
        "*a,".repeat(MEMORY_BYTES_MAX >> 20)
    );
    assert_eq!(parse(long.as_bytes()), Err(LimitExceeded::Memory.into()));

    let mut deep = String::from("a0: &a0 []\n");
    for i in 1..=DEPTH_MAX {
        deep += &format!("a{i}: &a{i} [*a{}]\n", i - 1);
    }
    assert_eq!(parse(deep.as_bytes()), Err(LimitExceeded::Depth.into()));
}

#[test]
fn nesting_is_limited() {
    let flow = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    assert!(parse(flow(DEPTH_MAX).as_bytes()).is_ok());
    assert!(parse(flow(DEPTH_MAX + 1).as_bytes()).is_err());
    let block = |depth: usize| "- ".repeat(depth) + "a";
    assert!(parse(block(DEPTH_MAX).as_bytes()).is_ok());
    assert!(parse(block(DEPTH_MAX + 1).as_bytes()).is_err());
}

#[test]
fn repeated_keys_are_reported_with_their_lines() {
    let yaml = b"a: 1\nb:\n  c: 1\n  d: 2\n  c: 3\n";
    let (value, repeated) = parse_strict(yaml).expect("it is valid");
    assert_eq!(value["b"]["c"], 3);
    assert_eq!(repeated, ["line 5: key \"c\" already set in map"]);
    let json = b"{\"a\": 1,\n\"a\": 2}";
    let (value, repeated) = parse_strict(json).expect("it is valid");
    assert_eq!((value["a"].as_i64(), repeated.len()), (Some(2), 1));
}

#[test]
fn own_files_follow_yaml_1_2_and_refuse_duplicates() {
    let value = parse_1_2("%YAML 1.2\n---\n[off, No, 0644, 1_000, true, 0o17, 0, -1.5]");
    assert_eq!(
        value,
        Ok(json!(["off", "No", "0644", "1_000", true, 15, 0, -1.5]))
    );
    let e = parse_1_2("a: 1\na: 2").expect_err("twice");
    assert_eq!(e.to_string(), "line 2: key \"a\" already set in map");
}

#[test]
fn empty_documents_beside_the_only_one_do_not_count() {
    for text in [
        "a: 1\n---",
        "a: 1\n---\n# end\n---\n",
        "---\n# header\n---\na: 1\n...\n",
    ] {
        assert_eq!(parse_1_2(text), Ok(json!({"a": 1})), "{text:?}");
        assert_eq!(value(text), json!({"a": 1}), "{text:?}");
    }
}

#[test]
fn documents_are_read_up_to_the_first_error() {
    let all: Vec<_> = parse_documents("mode: 0644\n---\n---\n[\n---\nb: 1")
        .map(Result::ok)
        .collect();
    assert_eq!(all, [Some(json!({"mode": 420})), Some(Value::Null), None]);
}

#[test]
fn decoding_skips_null_fields_and_names_the_path_of_an_error() {
    type Lists = HashMap<String, Vec<u8>>;
    assert_eq!(decode("a: null\nb:"), Ok(Lists::new()));
    let e = decode::<Lists>("a: [1, x]").expect_err("no number");
    assert_eq!(e.to_string(), "a[1]: invalid type, expected u8");
    let repeated = "%YAML 1.1\n---\na: [1]\na: []";
    assert!(matches!(
        decode::<Lists>(repeated),
        Err(YamlError::DuplicateKey(_))
    ));
    assert_eq!(
        decode_leniently(repeated),
        Ok(Lists::from([("a".into(), vec![])]))
    );
}

#[test]
fn written_text_stays_text_in_both_versions() {
    let long = "word ".repeat(50);
    let texts = [
        "yes",
        "N",
        "off",
        "0644",
        "0o17",
        "0X1F",
        "1_000",
        "1e3",
        ".5",
        "~",
        "",
        "<<",
        " a",
        "a\n b\n\n",
        "a: b",
        "\u{7}",
        &long,
    ];
    let value: Value = texts.iter().map(|text| (*text, *text)).collect();
    let written = encode(&value);
    assert_eq!(parse(written.as_bytes()).as_ref(), Ok(&value), "{written}");
    assert_eq!(parse_1_2(&written), Ok(value), "{written}");
}

#[test]
fn text_is_read_as_libyaml_reads_it() {
    for (text, expected) in [
        ("a: '{\n \"x\": 1\n}'", json!({"a": "{ \"x\": 1 }"})),
        ("a: {\n \tb: 1\n}", json!({"a": {"b": 1}})),
        ("a: |\n  password", json!({"a": "password"})),
    ] {
        assert_eq!(value(text), expected, "{text:?}");
    }
    assert_eq!(parse_1_2("{\n\t\"b\": 1\n}"), Ok(json!({"b": 1})));
    assert_eq!(parse_1_2("1.0: a"), Ok(json!({"1.0": "a"})));
}

/// libyaml accepts this, against the specification; decision 67 lists the differences.
#[test]
fn tab_as_indentation_inside_braces_is_refused_with_its_line() {
    let error = parse(b"a: {\n\tb: 1\n}").unwrap_err().to_string();
    assert!(error.starts_with("line 2: tabs disallowed"), "{error}");
}
