//! Finds the machine config of a booting machine among its possible sources. Only reads files,
//! through [`VolumeFiles`].
//!
//! | source | contents |
//! |---|---|
//! | the kernel's command line | `kontiki.config=` and a document without secrets in base64 (URL-safe); single fields, see [`FIELD_ARGUMENTS`] |
//! | the EFI system partition (ESP) | the file `kontiki.yaml` |
//! | a volume labelled `cidata` (NoCloud) | `user-data`; the machine's name in `meta-data` |
//! | a volume labelled `config-2` (config drive) | `openstack/latest/user_data`; the name in `openstack/latest/meta_data.json` |
//! | the cloud's metadata service | see [`crate::metadata`] |
//!
//! Two documents that differ are an error, because neither is preferred. Arguments for single
//! fields on the command line override the document, for recovery from the boot menu. Every pod can
//! read `/proc/cmdline`, so secrets are refused there.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::DecodePaddingMode::Indifferent;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use kontiki_base::files::if_exists;
use kontiki_json::Value;
use kontiki_schema::yaml;

use kontiki_config::NodeSettings;
use kontiki_config::machine::{self, KERNEL_ARGUMENT_PREFIX, MachineConfig, diff};
use kontiki_config::{FieldErrors, closest_name};

/// The largest accepted document; clouds allow 16 to 64 KiB of user data.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Kernel arguments for single fields, with the path of the field. `kontiki.endpoints` is a list
/// separated by commas.
pub const FIELD_ARGUMENTS: [(&str, &[&str]); 4] = [
    ("kontiki.role", &["role"]),
    ("kontiki.caPin", &["cluster", "caPin"]),
    ("kontiki.name", &["node", "name"]),
    (ENDPOINTS_ARGUMENT, &["cluster", "endpoints"]),
];
const ENDPOINTS_ARGUMENT: &str = "kontiki.endpoints";
const CONFIG_ARGUMENT: &str = "kontiki.config";
/// The file with the machine config on the ESP.
pub const ESP_FILE: &str = "kontiki.yaml";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(Indifferent),
);

/// The files of a volume.
pub trait VolumeFiles {
    /// Reads a file by its path on the volume; `None` if it does not exist.
    ///
    /// # Errors
    /// The file exists and cannot be read.
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>>;
}

/// A volume that is mounted at this path.
pub struct MountedVolume(pub PathBuf);

impl VolumeFiles for MountedVolume {
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        if_exists(std::fs::read(self.0.join(path)))
    }
}

/// A volume in memory: contents by path.
impl VolumeFiles for BTreeMap<String, Vec<u8>> {
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.get(path).cloned())
    }
}

/// A source of machine configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    /// The kernel's command line: `kontiki.config=`, or arguments for single fields alone.
    CommandLine,
    /// The file `kontiki.yaml` on the EFI system partition (ESP).
    Esp,
    /// A volume in the layout of cloud-init's NoCloud.
    NoCloud,
    /// An OpenStack config drive.
    ConfigDrive,
    /// The metadata service of a cloud.
    Metadata,
}

impl ConfigSource {
    /// The source for a volume with this label; `None` if it is not one.
    pub fn from_volume_label(label: &str) -> Option<ConfigSource> {
        match label.to_ascii_lowercase().as_str() {
            "cidata" => Some(ConfigSource::NoCloud),
            "config-2" => Some(ConfigSource::ConfigDrive),
            _ => None,
        }
    }
}

impl fmt::Display for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ConfigSource::CommandLine => "the kernel's command line",
            ConfigSource::Esp => "kontiki.yaml on the ESP",
            ConfigSource::NoCloud => "user-data on the volume cidata",
            ConfigSource::ConfigDrive => "user_data on the volume config-2",
            ConfigSource::Metadata => "the cloud's metadata service",
        })
    }
}

/// A document from one of the sources, not parsed yet.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigCandidate {
    /// The source of the document.
    pub source: ConfigSource,
    /// The text of the document.
    pub text: Vec<u8>,
    /// The host name from the metadata of the same source.
    pub host_name: Option<String>,
}

impl ConfigCandidate {
    /// Whether it is user data for cloud-init, such as hypervisors attach by default: its first
    /// line has one of that program's formats, and it does not name the kind of a machine config.
    pub fn is_for_cloud_init(&self) -> bool {
        const STARTS: [&str; 6] = [
            "#cloud-",
            "#!",
            "#include",
            "## template:",
            "Content-Type:",
            "MIME-Version:",
        ];
        let text = String::from_utf8_lossy(self.text.trim_ascii_start());
        STARTS.iter().any(|start| text.starts_with(start)) && !text.contains("MachineConfig")
    }
}

impl fmt::Debug for ConfigCandidate {
    /// Omits the text, which contains secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigCandidate")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

/// The config of a machine and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedConfig {
    /// The source of the document.
    pub source: ConfigSource,
    /// The config. Without a name in the document, `node.name` is the host name from the source.
    pub config: MachineConfig,
}

/// Why a machine has no usable config.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// No source has a document.
    #[error(
        "there is no machine config: provide one as user data (a volume labelled cidata or config-2, or the cloud's metadata), as kontiki.yaml \
         on the ESP, or with kontiki.config= on the kernel's command line. A volume for cloud-init is ignored"
    )]
    NotFound,
    /// A source cannot be read.
    #[error("cannot read {config_source}")]
    Read {
        /// The source of the config.
        config_source: ConfigSource,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A document is invalid.
    #[error("the machine config from {config_source} is not valid:\n{errors}")]
    Invalid {
        /// The source of the config.
        config_source: ConfigSource,
        /// All errors of the document.
        errors: FieldErrors,
    },
    /// Two sources have different documents.
    #[error("{first} and {second} contradict each other in {paths}; remove one of them")]
    Conflict {
        /// The first source.
        first: ConfigSource,
        /// The second source.
        second: ConfigSource,
        /// The paths of the fields that differ.
        paths: String,
    },
}

/// Reads the document of a volume, if there is one.
///
/// # Errors
/// A file cannot be read.
pub fn read_volume(
    source: ConfigSource,
    files: &dyn VolumeFiles,
) -> Result<Option<ConfigCandidate>, SourceError> {
    let read = |path| {
        files.read(path).map_err(|e| SourceError::Read {
            config_source: source,
            source: e,
        })
    };
    let (document, metadata) = match source {
        ConfigSource::NoCloud => ("user-data", Some("meta-data")),
        ConfigSource::ConfigDrive => (
            "openstack/latest/user_data",
            Some("openstack/latest/meta_data.json"),
        ),
        ConfigSource::Esp | ConfigSource::CommandLine | ConfigSource::Metadata => (ESP_FILE, None),
    };
    let text = read(document)?.filter(|t| !t.trim_ascii().is_empty());
    let Some(text) = text else { return Ok(None) };
    let metadata = metadata.map(read).transpose()?.flatten();
    Ok(Some(ConfigCandidate {
        source,
        text,
        host_name: metadata.and_then(|m| host_name(&m)),
    }))
}

/// The host name in a cloud's metadata, which is YAML or JSON.
fn host_name(metadata: &[u8]) -> Option<String> {
    let metadata = yaml::parse_1_2(std::str::from_utf8(metadata).ok()?).ok()?;
    let name = ["local-hostname", "hostname"].map(|field| &metadata[field]);
    match name.into_iter().find(|name| !name.is_null())? {
        Value::Number(number) => short_host_name(&number.to_string()),
        name => short_host_name(name.as_str()?),
    }
}

/// Strips the domain, which belongs to the cloud, from a host name.
pub(crate) fn short_host_name(full: &str) -> Option<String> {
    let name = full.trim().split('.').next()?.to_ascii_lowercase();
    (!name.is_empty()).then_some(name)
}

/// Resolves the config of the machine: the single document, overridden by the fields on the
/// kernel's command line.
///
/// # Errors
/// There is no document, a document is invalid, or two documents differ.
pub fn resolve(
    command_line: &str,
    mut candidates: Vec<ConfigCandidate>,
) -> Result<ResolvedConfig, SourceError> {
    let invalid = |config_source| {
        move |errors| SourceError::Invalid {
            config_source,
            errors,
        }
    };
    let arguments =
        KernelArguments::parse(command_line).map_err(invalid(ConfigSource::CommandLine))?;
    if let Some(text) = arguments.document {
        let candidate = ConfigCandidate {
            source: ConfigSource::CommandLine,
            text,
            host_name: None,
        };
        candidates.insert(0, candidate);
    }
    let mut first: Option<(ConfigSource, Value)> = None;
    for candidate in &candidates {
        let value = parse_document(&candidate.text).map_err(invalid(candidate.source))?;
        if candidate.source == ConfigSource::CommandLine {
            refuse_secrets(&value).map_err(invalid(candidate.source))?;
        }
        match &first {
            None => first = Some((candidate.source, value)),
            Some((source, known)) => {
                let changes = diff::between_documents(known, &value);
                let paths = Vec::from_iter(changes.into_iter().map(|change| change.path));
                if !paths.is_empty() {
                    return Err(SourceError::Conflict {
                        first: *source,
                        second: candidate.source,
                        paths: paths.join(", "),
                    });
                }
            }
        }
    }
    let (source, mut document) = match first {
        Some(found) => found,
        None if arguments.fields.is_empty() => return Err(SourceError::NotFound),
        None => (
            ConfigSource::CommandLine,
            Value::Object(kontiki_json::Map::new()),
        ),
    };
    for (path, value) in arguments.fields {
        set_field(&mut document, path, value);
    }
    let mut config = machine::decode_and_validate(document).map_err(invalid(source))?;
    if config.settings.get(NodeSettings::name).is_none()
        && !config.joins_as_instance()
        && let Some(name) = candidates.into_iter().find_map(|c| c.host_name)
    {
        config.settings.set(NodeSettings::name, &name);
    }
    Ok(ResolvedConfig { source, config })
}

/// Parses a document and migrates it to the newest version.
fn parse_document(text: &[u8]) -> Result<Value, FieldErrors> {
    if text.len() > DOCUMENT_BYTES_MAX {
        let message = format!("longer than {DOCUMENT_BYTES_MAX} bytes");
        return Err(FieldErrors::at("", message));
    }
    let text = std::str::from_utf8(text).map_err(|_| {
        let message = "not UTF-8 text; provide the document without compression";
        FieldErrors::at("", message)
    })?;
    machine::parse_document(text)
}

fn refuse_secrets(document: &Value) -> Result<(), FieldErrors> {
    let message = "every pod can read the kernel's command line; provide this document on a volume, or without its secrets";
    let mut errors = FieldErrors::default();
    for path in machine::secret_paths(document) {
        errors.add(path, message);
    }
    errors.or(())
}

/// Sets a field and replaces parents that are not objects.
fn set_field(document: &mut Value, path: &[&str], value: Value) {
    let mut current = document;
    for name in path {
        if !current.is_object() {
            *current = Value::Object(kontiki_json::Map::new());
        }
        current = &mut current[*name];
    }
    *current = value;
}

/// The arguments of Kontiki on the kernel's command line.
#[derive(Default)]
struct KernelArguments {
    document: Option<Vec<u8>>,
    fields: Vec<(&'static [&'static str], Value)>,
}

impl KernelArguments {
    fn parse(command_line: &str) -> Result<KernelArguments, FieldErrors> {
        let mut arguments = KernelArguments::default();
        for argument in command_line.split_whitespace() {
            let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
            if !name.starts_with(KERNEL_ARGUMENT_PREFIX) {
                continue;
            }
            let value = value.trim_matches('"');
            if name == CONFIG_ARGUMENT {
                // The standard alphabet of base64 is accepted as well.
                let text = value.replace('+', "-").replace('/', "_");
                let text = BASE64.decode(text).map_err(|e| {
                    let message =
                        format!("not base64 ({e}); the kernel may have truncated the line");
                    FieldErrors::at(CONFIG_ARGUMENT, message)
                })?;
                arguments.document = Some(text);
                continue;
            }
            let Some((_, path)) = FIELD_ARGUMENTS.iter().find(|(known, _)| *known == name) else {
                return Err(FieldErrors::at(name, unknown_argument(name)));
            };
            let value = if name == ENDPOINTS_ARGUMENT {
                value.split(',').map(Value::from).collect()
            } else {
                Value::from(value)
            };
            arguments.fields.push((path, value));
        }
        Ok(arguments)
    }
}

fn unknown_argument(name: &str) -> String {
    let known = FIELD_ARGUMENTS.iter().map(|(known, _)| *known);
    let known = known.chain([CONFIG_ARGUMENT]);
    // The common prefix would make all names similar.
    let suffixes = known.clone().map(|k| &k[KERNEL_ARGUMENT_PREFIX.len()..]);
    match closest_name(&name[KERNEL_ARGUMENT_PREFIX.len()..], suffixes) {
        Some(suggestion) => {
            format!("unknown argument; did you mean {KERNEL_ARGUMENT_PREFIX}{suggestion}?")
        }
        None => format!(
            "unknown argument; known arguments are {}",
            known.collect::<Vec<_>>().join(", ")
        ),
    }
}
