//! Reads the credentials for an S3 bucket from the environment or a credentials file, as the AWS
//! tools do.

use std::path::PathBuf;
use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

/// Reads the credentials for each request, as keys are rotated and tokens expire. The path is that
/// of a file which replaces the environment.
#[derive(Debug)]
pub(crate) struct CredentialSource(pub(crate) Option<PathBuf>);

impl CredentialSource {
    pub(crate) fn read(&self) -> Result<Option<AwsCredential>, String> {
        find(&|name| match (&self.0, name) {
            (Some(file), "AWS_SHARED_CREDENTIALS_FILE") => Some(file.display().to_string()),
            (Some(_), "AWS_PROFILE") | (None, _) => std::env::var(name).ok(),
            (Some(_), _) => None,
        })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialSource {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let found = self.read();
        let found = found.and_then(|found| found.ok_or("the credentials were removed".into()));
        let found = found.map_err(|why| object_store::Error::Generic {
            store: "S3",
            source: why.into(),
        })?;
        Ok(Arc::new(found))
    }
}

/// Reads the credentials from environment variables, else from the file that the environment names,
/// else from `~/.aws/credentials`.
fn find(env: &dyn Fn(&str) -> Option<String>) -> Result<Option<AwsCredential>, String> {
    let variable = |name: &str| env(name).filter(|value| !value.is_empty());
    match (
        variable("AWS_ACCESS_KEY_ID"),
        variable("AWS_SECRET_ACCESS_KEY"),
    ) {
        (Some(key_id), Some(secret_key)) => {
            return Ok(Some(AwsCredential {
                key_id,
                secret_key,
                token: variable("AWS_SESSION_TOKEN"),
            }));
        }
        (None, None) => {}
        (Some(_), None) => {
            return Err("AWS_ACCESS_KEY_ID is set, and AWS_SECRET_ACCESS_KEY is not".into());
        }
        (None, Some(_)) => {
            return Err("AWS_SECRET_ACCESS_KEY is set, and AWS_ACCESS_KEY_ID is not".into());
        }
    }
    let named_path = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let default_path = || Some(PathBuf::from(variable("HOME")?).join(".aws/credentials"));
    let must_exist = named_path.is_some();
    let Some(path) = named_path.or_else(default_path) else {
        return Ok(None);
    };
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound && !must_exist => return Ok(None),
        Err(e) => {
            return Err(format!(
                "the credentials in {} cannot be read: {e}",
                path.display()
            ));
        }
    };
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
    parse(&text, &profile).map(Some).ok_or_else(|| {
        format!(
            "{} holds no aws_access_key_id and aws_secret_access_key in its section [{profile}]",
            path.display()
        )
    })
}

/// The text before a comment, which follows a space or the name of a section.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices(['#', ';']).map(|(at, _)| at);
    let start = starts.find(|at| line[..*at].ends_with([' ', '\t', ']']));
    line[..start.unwrap_or(line.len())].trim()
}

/// A value without its comment and its quotes. Quotes at both ends leave no room for a comment.
fn unquoted(value: &str) -> &str {
    let quoted = [value, without_comment(value)]
        .into_iter()
        .find_map(|text| {
            let quote = text.chars().next().filter(|c| ['"', '\''].contains(c))?;
            text[1..].strip_suffix(quote)
        });
    quoted.unwrap_or_else(|| without_comment(value))
}

/// The credentials in one section of an INI file, in the forms that AWS's SDK for Go reads.
fn parse(text: &str, profile: &str) -> Option<AwsCredential> {
    let mut is_in_profile = false;
    let (mut id, mut secret, mut token) = (None, None, None);
    for line in text.lines() {
        let section = without_comment(line).strip_prefix('[');
        if let Some(section) = section.and_then(|l| l.strip_suffix(']')) {
            is_in_profile = section.trim() == profile;
        } else if let Some((key, value)) = line.split_once(['=', ':']).filter(|_| is_in_profile) {
            let value = Some(unquoted(value.trim()).to_owned());
            match key.trim().to_ascii_lowercase().as_str() {
                "aws_access_key_id" => id = value,
                "aws_secret_access_key" => secret = value,
                "aws_session_token" => token = value,
                _ => {}
            }
        }
    }
    Some(AwsCredential {
        key_id: id?,
        secret_key: secret?,
        token,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find_with_env(vars: &[(&str, &str)]) -> Result<Option<AwsCredential>, String> {
        find(&|name| {
            let var = vars.iter().find(|(n, _)| *n == name);
            var.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn the_environment_takes_precedence_over_a_file() {
        let c = find_with_env(&[("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "s")]);
        let c = c.expect("valid").expect("found");
        assert_eq!((c.key_id.as_str(), c.token), ("a", None));
        assert!(find_with_env(&[("AWS_ACCESS_KEY_ID", "a")]).is_err());
        assert_eq!(find_with_env(&[("HOME", "/nonexistent")]), Ok(None));
        assert_eq!(find_with_env(&[]), Ok(None));
    }

    #[test]
    fn the_profile_selects_a_section_of_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("credentials");
        let text = "# ours\n[other]\naws_access_key_id = x\n[default]\naws_access_key_id=id\naws_secret_access_key = s=/+\n";
        std::fs::write(&path, text).expect("written");
        let path = path.to_str().expect("a path");
        let c = find_with_env(&[("AWS_SHARED_CREDENTIALS_FILE", path)])
            .expect("valid")
            .expect("found");
        assert_eq!((c.key_id.as_str(), c.secret_key.as_str()), ("id", "s=/+"));
        assert!(!format!("{c:?}").contains("s=/+"));
        let e = find_with_env(&[
            ("AWS_SHARED_CREDENTIALS_FILE", path),
            ("AWS_PROFILE", "other"),
        ]);
        assert!(e.expect_err("no secret").contains("[other]"));
        assert!(find_with_env(&[("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent")]).is_err());
    }

    #[test]
    fn comments_quotes_colons_and_capitals_are_read() {
        let text = "[default] # ours\r\nAWS_ACCESS_KEY_ID: 'id' ; rotated\r\naws_secret_access_key = \"s #:=\"\r\n;aws_session_token = t\r\n";
        let c = parse(text, "default").expect("found");
        assert_eq!((&*c.key_id, &*c.secret_key, c.token), ("id", "s #:=", None));
    }
}
