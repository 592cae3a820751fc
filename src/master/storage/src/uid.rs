//! Generates the random UIDs of objects and IDs of requests.

/// Returns a version 4 UUID. It avoids `Uuid::new_v4`, which makes a system call each time.
pub fn random() -> String {
    let uuid = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
    uuid.to_string()
}
