//! Reads the arguments of `#[view]` and the fields of its struct.

use proc_macro::{Ident, TokenStream, TokenTree};

pub(crate) struct Arguments {
    /// Names such as `core_v1::Pod`.
    pub(crate) structs: Vec<String>,
    /// Paths in `definitions.txt`, such as `HTTPRoute.spec`.
    pub(crate) paths: Vec<String>,
    pub(crate) is_unchecked: bool,
    /// All traits to derive.
    pub(crate) traits: Vec<String>,
    pub(crate) omits_empty: bool,
}

impl Arguments {
    pub(crate) fn parse(tokens: TokenStream) -> Arguments {
        let traits = ["Clone", "Debug", "Default", "::serde::Deserialize"];
        let mut out = Arguments {
            structs: Vec::new(),
            paths: Vec::new(),
            is_unchecked: false,
            traits: traits.map(String::from).into(),
            omits_empty: false,
        };
        for argument in Vec::from_iter(tokens).split(|token| is(token, ',')) {
            let mut text = String::from_iter(argument.iter().map(TokenTree::to_string));
            text.retain(|c| !c.is_whitespace());
            if let Some(list) = text.strip_prefix("of=") {
                for name in list.trim_matches(['[', ']']).split_terminator(',') {
                    if name.starts_with('"') {
                        out.paths.push(name.trim_matches('"').to_owned());
                    } else {
                        out.structs.push(name.to_owned());
                    }
                }
            } else if let Some(own) = text.strip_prefix('!') {
                out.traits.retain(|name| name != own);
            } else if text == "unchecked" {
                out.is_unchecked = true;
            } else if text == "omit_empty" {
                out.omits_empty = true;
            } else if !text.is_empty() {
                out.traits.push(text);
            }
        }
        out
    }
}

pub(crate) struct Field {
    /// The whole declaration, with its attributes and its comma.
    pub(crate) tokens: Vec<TokenTree>,
    pub(crate) name: Ident,
    /// Not empty.
    pub(crate) ty: Vec<TokenTree>,
    /// The options in `#[serde(…)]`, each with its value or empty text.
    options: Vec<(String, String)>,
}

impl Field {
    pub(crate) fn parse_all(body: TokenStream) -> Vec<Field> {
        let mut depth = 0;
        let is_last = |token: &TokenTree| {
            depth += i32::from(is(token, '<')) - i32::from(is(token, '>'));
            depth == 0 && is(token, ',')
        };
        let tokens = Vec::from_iter(body);
        let fields = tokens.split_inclusive(is_last).map(Field::parse);
        let fields = fields.map(|field| field.expect("a field has a name and a type"));
        fields.collect()
    }

    fn parse(tokens: &[TokenTree]) -> Option<Field> {
        let colon = tokens.iter().position(|token| is(token, ':'))?;
        let (TokenTree::Ident(name), before) = tokens[..colon].split_last()? else {
            return None;
        };
        let mut ty = tokens[colon + 1..].to_vec();
        ty.pop_if(|token| is(token, ','));
        Some(Field {
            tokens: tokens.to_vec(),
            name: name.clone(),
            ty,
            options: before.iter().flat_map(serde_options).collect(),
        })
    }

    pub(crate) fn has_option(&self, name: &str) -> bool {
        self.options.iter().any(|(option, _)| option == name)
    }

    pub(crate) fn is_map(&self) -> bool {
        self.ty[0].to_string().ends_with("Map")
    }

    /// The name in JSON, and its aliases.
    pub(crate) fn json_names(&self) -> Vec<String> {
        let options = self.options.iter();
        let given = options.filter(|(option, _)| option == "rename" || option == "alias");
        let mut names = Vec::from_iter(given.map(|(_, name)| name.clone()));
        if !self.has_option("rename") {
            let name = self.name.to_string();
            let mut words = name.trim_start_matches("r#").split('_');
            let mut camel_case = words.next().unwrap_or_default().to_owned();
            for mut letters in words.map(str::chars) {
                camel_case.extend(letters.next().map(|c| c.to_ascii_uppercase()));
                camel_case.extend(letters);
            }
            names.push(camel_case);
        }
        names
    }
}

fn serde_options(attribute: &TokenTree) -> Vec<(String, String)> {
    let content = |token: &TokenTree| match token {
        TokenTree::Group(group) => Vec::from_iter(group.stream()),
        _ => Vec::new(),
    };
    let options = match &content(attribute)[..] {
        [name, options] if name.to_string() == "serde" => content(options),
        _ => Vec::new(),
    };
    let parse = |option: &[TokenTree]| {
        let value = option.get(2).map(TokenTree::to_string).unwrap_or_default();
        Some((option.first()?.to_string(), value.replace('"', "")))
    };
    let options = options.split(|token| is(token, ','));
    options.filter_map(parse).collect()
}

fn is(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(p) if *p == mark)
}
