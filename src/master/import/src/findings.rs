//! What is said about the keys and objects that are not simply carried over.

use std::fmt;

use kontiki_api::KubernetesVersion;
use kontiki_schema::protobuf::ProtobufError;

use crate::name::{ObjectName, ResourceName};

/// The oldest minor version of Kubernetes whose storage versions are converted.
pub(crate) const KUBERNETES_MINOR_MIN: u32 = 32;
const EXAMPLES_MAX: usize = 20;
/// Keeps a frequent kind of finding from hiding the others.
const SIMILAR_EXAMPLES_MAX: usize = 5;

/// An amount of objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Their number.
    pub objects: u64,
    /// Their size in the old store.
    pub bytes: u64,
}

impl Count {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes += bytes;
    }
}

/// Up to 20 findings, and the number of all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examples<T> {
    /// The examples.
    pub first: Vec<T>,
    /// The number of all findings.
    pub total: u64,
}

impl<T> Default for Examples<T> {
    fn default() -> Self {
        Examples {
            first: Vec::new(),
            total: 0,
        }
    }
}

impl<T> Examples<T> {
    pub(crate) fn add(&mut self, finding: T) {
        self.add_with_similar(finding, |_, _| false);
    }

    pub(crate) fn add_with_similar(&mut self, finding: T, is_similar: fn(&T, &T) -> bool) {
        self.total += 1;
        let similar = self.first.iter().filter(|f| is_similar(f, &finding));
        if self.first.len() < EXAMPLES_MAX && similar.count() < SIMILAR_EXAMPLES_MAX {
            self.first.push(finding);
        }
    }
}

/// Why keys are not carried over. `Display` says what they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftOutReason {
    /// The addresses and identity Leases of the old API servers.
    ApiServerLeases,
    /// The bitmaps of cluster IPs and node ports.
    AllocationBitmaps,
    /// Keys of compaction and health checks.
    StoreBookkeeping,
    /// The certificates and peer addresses that k3s gives to its servers.
    K3sBootstrap,
    /// Custom resources without a definition.
    NoDefinition,
    /// Objects of a kind that Kubernetes has removed.
    RemovedKind,
    /// The APIServices that the old API server had created for its alpha and beta versions.
    UnservedApiVersions,
    /// Events that cannot be decoded.
    UnreadableEvents,
    /// The keys of another program that shares the store.
    Foreign,
}

impl fmt::Display for LeftOutReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ApiServerLeases => {
                "leases of the old API servers; the new masters write their own"
            }
            Self::AllocationBitmaps => {
                "bitmaps of cluster IPs and node ports; the Services keep what they have"
            }
            Self::StoreBookkeeping => "the old store's records of compaction and health",
            Self::K3sBootstrap => "what k3s gives to its joining servers",
            Self::NoDefinition => {
                "custom resources without a definition, which the old API does not serve either"
            }
            Self::RemovedKind => "objects of a kind that the old API no longer serves either",
            Self::UnservedApiVersions => {
                "APIServices of built-in API versions that Kontiki does not serve"
            }
            Self::UnreadableEvents => "Events that cannot be decoded",
            Self::Foreign => "keys of another program that uses the same store",
        })
    }
}

/// What makes an import fail. `Display` has the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Blocker {
    /// A KMS provider has encrypted an object.
    #[error(
        "{object} is encrypted by the KMS provider {provider}, which Kontiki cannot ask: put an aescbc provider first in the old EncryptionConfiguration, restart the API servers, and run `kubectl get {} -A -o json | kubectl replace -f -`",
        object.resource
    )]
    Kms {
        /// The object.
        object: ObjectName,
        /// The provider's name.
        provider: String,
    },
    /// The configuration does not decrypt an object.
    #[error("{object} is encrypted with the key {key}, {problem}")]
    Undecryptable {
        /// The object.
        object: ObjectName,
        /// The provider and the name of the key, as `aescbc/key1`.
        key: String,
        /// What is wrong.
        problem: DecryptionProblem,
    },
    /// A resource that Kontiki does not serve has objects.
    #[error(
        "Kontiki does not serve {resource}, of which the cluster has {objects}: delete them, or leave the resource out"
    )]
    Unserved {
        /// The resource.
        resource: ResourceName,
        /// The number of its objects.
        objects: u64,
    },
    /// An object cannot be stored or served.
    #[error("{object} cannot be imported: {reason}")]
    Refused {
        /// The object.
        object: ObjectName,
        /// Why.
        reason: RefusalReason,
    },
    /// Two objects have the same cluster IP or node port.
    #[error("{first} and {second} both have {allocation}: delete one of them, and create it again")]
    SharedAllocation {
        /// As `ip/10.96.0.7` or `port/TCP/30080`.
        allocation: String,
        /// One of the objects.
        first: ObjectName,
        /// The other.
        second: ObjectName,
    },
    /// The newest kubelet is too old or too new.
    #[error(
        "the cluster runs Kubernetes 1.{minor}, as the node {node} reports, and this release imports 1.{KUBERNETES_MINOR_MIN} to 1.{}: {}",
        KubernetesVersion::newest().minor(),
        if *minor < KUBERNETES_MINOR_MIN { "upgrade the cluster first" } else { "use a later release of Kontiki" }
    )]
    KubernetesVersion {
        /// The node with the newest kubelet.
        node: String,
        /// The kubelet's minor version.
        minor: u32,
    },
}

/// Why a value is not decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptionProblem {
    /// No keys were given.
    #[error("and there is no EncryptionConfiguration: name the one of the old API server")]
    NoConfiguration,
    /// No key has the name.
    #[error("which the EncryptionConfiguration lacks: name the one that has it")]
    UnknownKey,
    /// The keys of that name do not decrypt it.
    #[error(
        "and the key of that name in the EncryptionConfiguration is another one: name the configuration of this cluster"
    )]
    WrongKey,
    /// AES-GCM with 192 bits.
    #[error(
        "whose size of 24 bytes Kontiki does not read: encrypt the objects again with a key of 32 bytes"
    )]
    UnsupportedKeySize,
}

/// Why an object cannot be stored or served. `Display` has the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RefusalReason {
    /// It is not a protobuf message of its kind.
    #[error("it cannot be decoded ({0}); correct or delete it in the old cluster")]
    Protobuf(ProtobufError),
    /// It is no object in JSON or CBOR.
    #[error("it is not an object in protobuf, JSON or CBOR; delete its key in the old store")]
    Malformed,
    /// Its key and its content differ in kind, namespace or name.
    #[error("its content is that of another object; delete its key in the old store")]
    Misplaced,
    /// It was last written in a version without a conversion.
    #[error(
        "it is stored as {0}, which is not converted; write it again in the old cluster with `kubectl get -o json | kubectl replace -f -`, or delete it"
    )]
    StorageVersion(String),
    /// It does not fit the schema.
    #[error("{0}; correct it in the old cluster")]
    Schema(kontiki_schema::DecodeError),
    /// It has a field that Kontiki's version of the kind lacks.
    #[error("Kontiki does not know its field {0}; remove the field in the old cluster")]
    UnknownField(String),
    /// A CustomResourceDefinition whose objects would not be served.
    #[error("its objects cannot be served: {0}; correct it in the old cluster")]
    Definition(kontiki_apiextensions::ParseError),
    /// It is nested too deeply.
    #[error("{0}; correct or delete it in the old cluster")]
    Limit(kontiki_schema::LimitExceeded),
    /// It could not be updated.
    #[error(
        "it has {0} bytes as JSON, and at most {max} can be written; shrink or delete it in the old cluster",
        max = kontiki_apiserver::OBJECT_BYTES_MAX
    )]
    TooLarge(usize),
}

/// Something to know about an object that is imported, served and can be updated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The object.
    pub object: ObjectName,
    /// The kind of the remark.
    pub kind: RemarkKind,
    /// The field, and what is the matter with it.
    pub detail: String,
}

/// The kind of a [`Remark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemarkKind {
    /// Kontiki would not create the object. Updates tolerate the error.
    Invalid,
    /// The object uses a field that has no effect in Kontiki.
    NoEffect,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Remark { object, detail, .. } = self;
        match self.kind {
            RemarkKind::Invalid => write!(f, "{object} could not be created again: {detail}"),
            RemarkKind::NoEffect => write!(f, "{object}: {detail}"),
        }
    }
}
