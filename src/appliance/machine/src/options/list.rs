//! Lists in a configuration file: a YAML sequence, or one string with delimiters, as the flag takes
//! it.

use serde::Deserializer;
use serde::de::{Error, SeqAccess, Visitor};

/// Reads a list whose string form has commas between the items.
pub(super) fn commas<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Vec<String>>, D::Error> {
    d.deserialize_any(ListVisitor { delimiter: ',' })
}

/// Reads a list whose string form has semicolons between the items.
pub(super) fn semicolons<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Vec<String>>, D::Error> {
    d.deserialize_any(ListVisitor { delimiter: ';' })
}

struct ListVisitor {
    delimiter: char,
}

impl<'de> Visitor<'de> for ListVisitor {
    type Value = Option<Vec<String>>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let delimiter = self.delimiter;
        write!(
            f,
            "a list, or a string with {delimiter:?} between the items"
        )
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Some(text.split(self.delimiter).map(String::from).collect()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element()? {
            items.push(item);
        }
        Ok(Some(items))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use crate::Options;

    #[test]
    fn every_list_option_takes_the_string_of_its_flag() {
        let command = Options::augment_args(clap::Command::new("kontiki"));
        let lists = command.get_arguments();
        let lists = lists.filter(|flag| flag.get_value_delimiter().is_some());
        let flags: Vec<&str> = lists.filter_map(clap::Arg::get_long).collect();
        assert!(flags.contains(&"controllers"), "{flags:?}");
        for flag in flags {
            for text in ["*,-a;b", "a", ""] {
                let line = ["kontiki".to_owned(), format!("--{flag}={text}")];
                let matches = command.clone().try_get_matches_from(line).unwrap();
                let from_flag = Options::from_arg_matches(&matches).unwrap();
                let set = kontiki_json::to_value(&from_flag).unwrap();
                let field = set.as_object().unwrap().keys().next().unwrap();
                let from_file = Options::parse(&format!("{field}: {text:?}"));
                assert_eq!(from_file.unwrap(), from_flag, "{field}: {text:?}");
            }
        }
    }

    #[test]
    fn items_of_a_sequence_are_not_split_and_other_types_are_refused() {
        let names = |yaml| Options::parse(yaml).map(|options| options.tls_san);
        let items = vec!["a,b".to_owned(), "7".to_owned()];
        assert_eq!(names("tlsSan: ['a,b', 7]").unwrap(), Some(items));
        assert_eq!(names("tlsSan:").unwrap(), None);
        let refusal = names("tlsSan: true").unwrap_err().to_string();
        assert!(refusal.contains("true is not a list, or a"), "{refusal}");
        let refusal = names("tlsSan: [a, {}]").unwrap_err().to_string();
        assert!(refusal.contains("tlsSan[1]"), "{refusal}");
    }
}
