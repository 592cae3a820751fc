//! [`Arguments`]: a command line in the syntax of Go's pflag. Its reader takes the flags that it
//! knows, and what remains is unknown.

use std::fmt::Display;
use std::str::FromStr;

use crate::Error;

/// The flags that were not taken yet, in their order.
#[derive(Debug)]
pub(crate) struct Arguments(Vec<(String, String)>);

impl Arguments {
    /// Parses `--name=value`, `--name value` and `--name`, whose value is `true`.
    pub(crate) fn parse(words: &[String]) -> Result<Arguments, Error> {
        let mut words = words.iter().filter(|word| !word.is_empty()).peekable();
        let mut flags = Vec::new();
        while let Some(word) = words.next() {
            if !word.starts_with('-') {
                return Err(Error::Failed(format!("{word:?} is not a flag")));
            }
            let word = word.trim_start_matches('-');
            let (name, value) = word.split_once('=').unwrap_or_else(|| {
                let value = words.next_if(|next| !next.starts_with('-'));
                (word, value.map_or("true", String::as_str))
            });
            flags.push((name.replace('_', "-"), value.to_owned()));
        }
        Ok(Arguments(flags))
    }

    /// The values of a flag that can be repeated.
    pub(crate) fn take_all(&mut self, name: &str) -> Vec<String> {
        let taken = self.0.extract_if(.., |(other, _)| other == name);
        taken.map(|(_, value)| value).collect()
    }

    /// The items of a flag that can be repeated, and whose values are lists with commas.
    pub(crate) fn take_list(&mut self, name: &str) -> Vec<String> {
        let values = self.take_all(name);
        let items = values.iter().flat_map(|value| value.split(','));
        let items = items.map(str::trim).filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    /// The last value of a flag; `None` if it is missing or empty.
    pub(crate) fn take<T: FromStr<Err: Display>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let value = self.take_all(name).pop().filter(|value| !value.is_empty());
        let parse = |v: String| {
            v.parse()
                .map_err(|e| Error::flag(name, format!("{v:?}: {e}")))
        };
        value.map(parse).transpose()
    }

    pub(crate) fn take_required<T: FromStr<Err: Display>>(
        &mut self,
        name: &str,
    ) -> Result<T, Error> {
        self.take(name)?
            .ok_or_else(|| Error::flag(name, "it is required"))
    }

    /// The text of the file that a flag names.
    pub(crate) fn take_file(&mut self, name: &str) -> Result<Option<String>, Error> {
        let path: Option<String> = self.take(name)?;
        path.map(|path| read(name, &path)).transpose()
    }

    /// The items of a list such as `A=true,B=false`.
    pub(crate) fn take_switches(&mut self, name: &str) -> Result<Vec<(String, bool)>, Error> {
        let parse = |item: String| {
            let (key, value) = item.split_once('=').unwrap_or((&item, "true"));
            let is_on = value.trim().to_ascii_lowercase().parse();
            let is_on = is_on.map_err(|e| Error::flag(name, format!("{item:?}: {e}")))?;
            Ok((key.trim().to_owned(), is_on))
        };
        self.take_list(name).into_iter().map(parse).collect()
    }

    /// The names of the flags that remain.
    pub(crate) fn into_names(self) -> Vec<String> {
        let mut names = Vec::from_iter(self.0.into_iter().map(|(name, _)| name));
        names.dedup();
        names
    }
}

/// Reads the file of a flag.
pub(crate) fn read(flag: &str, path: &str) -> Result<String, Error> {
    std::fs::read_to_string(path).map_err(|e| Error::flag(flag, format!("cannot read {path}: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_have_the_forms_of_pflag() {
        let words = [
            "--a=1",
            "--a",
            "2",
            "",
            "--b",
            "--c_d=x, y",
            "--c-d=z",
            "-v=4",
        ];
        let mut arguments = Arguments::parse(&words.map(String::from)).unwrap();
        assert_eq!(arguments.take("a").unwrap(), Some(2));
        assert_eq!(arguments.take("b").unwrap(), Some(true));
        assert_eq!(arguments.take_list("c-d"), ["x", "y", "z"]);
        assert_eq!(arguments.into_names(), ["v"]);
        assert!(Arguments::parse(&["--a=1".into(), "2".into()]).is_err());
    }
}
