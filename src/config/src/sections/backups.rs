//! Scheduled snapshots, and backups of volumes.

use std::path::PathBuf;
use std::time::Duration;

use kontiki_json::Value;

use crate::field_error::FieldErrors;
use crate::forms;
use crate::value::SettingValue;
use crate::value::kinds::Size;

fn directory_or_url(text: &str) -> Result<Value, FieldErrors> {
    match text.contains("://") {
        true => Ok(text.into()),
        false => PathBuf::from_flag(text),
    }
}

crate::settings! {
    /// Scheduled snapshots, and backups of volumes.
    #[section("backups", Masters)]
    pub struct BackupSettings {
        /// Interval between snapshots of the state, and between backups of each volume; 0s to
        /// disable them
        #[setting(Cluster, Live)]
        pub interval: Duration = "12h",
        /// Number of the newest scheduled snapshots to keep, beside one for each of the last 6
        /// hours and 7 days
        #[setting(Cluster, Live, range(1, 4_294_967_295))]
        pub retention: u32 = "5",
        /// Destination of snapshots: a directory, or s3://BUCKET/PREFIX
        #[setting(Cluster, Live, computed("snapshots in the data directory"),
            form(forms::destination), flag(Some(directory_or_url)), shown_as("DIR|URL"))]
        pub destination: String,
        /// Percent of its volumes' disk that a node gives to backups of other nodes' volumes, while
        /// the destination is on the masters; 0 for none
        #[setting(Cluster, Live, range(0, 90))]
        pub volume_disk_percent: u32 = "20",
        /// Bytes per second that backups, standbys and the first part of moves may use together; 0
        /// for no limit
        #[setting(Cluster, Live)]
        pub volume_bandwidth: Size = "0",
        /// Time for which the backups of a deleted volume are kept
        #[setting(Cluster, Live)]
        pub deleted_volume_retention: Duration = "720h",
        /// URL of the S3-compatible service, as in `https://HOST:9000`
        #[setting(Cluster, Live, computed("Amazon S3"), form(forms::url), shown_as("URL"))]
        pub s3_endpoint: Option<String>,
        /// Region of the S3-compatible service
        #[setting(Cluster, Live, computed("us-east-1"), shown_as("NAME"))]
        pub s3_region: Option<String>,
        /// Secret in kube-system with the access key ID as username and the secret access key as
        /// password
        #[setting(Cluster, Restart, computed("the credentials of each master"),
            form(forms::object_name), flag(None))]
        pub s3_credentials_secret: Option<String>,
        /// File with the credentials of the bucket, in the format of ~/.aws/credentials
        #[setting(Local, Restart, computed("those of the environment"), shown_as("FILE"))]
        pub s3_credentials_file: Option<PathBuf>,
    }
}
