//! Serialises a file mode as octal text, as in `"0644"`.

use serde::{Deserialize, Deserializer, Serializer, de};

/// Set-user-id, set-group-id and sticky bits, and the nine permission bits.
const MODE_MAX: u32 = 0o7777;

pub(crate) fn serialize<S: Serializer>(mode: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format!("{mode:04o}"))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let text = String::deserialize(deserializer)?;
    u32::from_str_radix(&text, 8)
        .ok()
        .filter(|m| *m <= MODE_MAX)
        .ok_or_else(|| de::Error::custom("not a file mode; write it as \"0644\""))
}
