//! The JSON of restic's trees.

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Content, Directory, FileTime, Node, Status};
use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::{BlobKey, BlobKind};

/// The bits for set-user-ID, set-group-ID and sticky, in Linux and in Go's `FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum NodeType {
    File,
    Dir,
    Symlink,
    Dev,
    Chardev,
    Fifo,
    Socket,
}

#[derive(Serialize, Deserialize)]
struct JsonXattr<'a> {
    name: Cow<'a, str>,
    value: Option<String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[derive(Serialize, Deserialize)]
struct JsonNode<'a> {
    name: Cow<'a, str>,
    #[serde(rename = "type")]
    kind: NodeType,
    #[serde(default)]
    mode: u32,
    mtime: Timestamp,
    atime: Timestamp,
    ctime: Timestamp,
    uid: u32,
    gid: u32,
    #[serde(default)]
    inode: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    size: u64,
    #[serde(default)]
    links: u32,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    linktarget: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<JsonXattr<'a>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    device: u64,
    content: Option<Cow<'a, [Id]>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subtree: Option<Id>,
}

#[derive(Deserialize)]
struct JsonTree<T> {
    nodes: Vec<T>,
}

/// A name as the inside of a string literal of Go.
fn quote(name: &[u8]) -> Cow<'_, str> {
    let is_plain = |c: char| !c.is_ascii_control() && c != '"' && c != '\\';
    if let Some(text) = str::from_utf8(name)
        .ok()
        .filter(|t| t.chars().all(is_plain))
    {
        return text.into();
    }
    let mut quoted = String::new();
    for &byte in name {
        match byte.is_ascii() && is_plain(byte.into()) {
            true => quoted.push(byte.into()),
            false => write!(quoted, "\\x{byte:02x}").expect("a string grows"),
        }
    }
    quoted.into()
}

/// Undoes [`quote`].
fn unquote(quoted: &str) -> Option<Box<[u8]>> {
    let mut parts = quoted.split('\\');
    let mut name = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.strip_prefix('x')?.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok()?);
        name.extend(rest.as_bytes());
    }
    Some(name.into())
}

fn timestamp((seconds, nanoseconds): FileTime) -> Timestamp {
    let total = i128::from(seconds) * 1_000_000_000 + i128::from(nanoseconds);
    Timestamp::from_nanosecond(total).unwrap_or_default()
}

fn file_time(time: Timestamp) -> FileTime {
    let total = time.as_nanosecond();
    let seconds = total.div_euclid(1_000_000_000);
    (seconds as i64, total.rem_euclid(1_000_000_000) as u32)
}

impl<'a> From<&'a Node> for JsonNode<'a> {
    fn from(node: &'a Node) -> JsonNode<'a> {
        let (kind, type_bits, device) = match node.content {
            Content::File(_) => (NodeType::File, 0, 0),
            Content::Directory(_) => (NodeType::Dir, 1 << 31, 0),
            Content::Symlink(_) => (NodeType::Symlink, 1 << 27, 0),
            Content::BlockDevice(device) => (NodeType::Dev, 1 << 26, device),
            Content::CharacterDevice(device) => (NodeType::Chardev, 1 << 26 | 1 << 21, device),
            Content::Fifo => (NodeType::Fifo, 1 << 25, 0),
            Content::Socket => (NodeType::Socket, 1 << 24, 0),
        };
        let status = &node.status;
        let special = SPECIAL_BITS
            .iter()
            .filter(|(bit, _)| status.mode & bit != 0);
        let target: &[u8] = match &node.content {
            Content::Symlink(target) => target,
            _ => &[],
        };
        let linktarget = String::from_utf8_lossy(target);
        let is_raw = matches!(linktarget, Cow::Owned(_));
        let xattrs = node.xattrs.iter().map(|(name, value)| JsonXattr {
            name: name.into(),
            value: Some(BASE64_STANDARD.encode(value)),
        });
        JsonNode {
            name: quote(&node.name),
            kind,
            mode: special.fold(status.mode & 0o777 | type_bits, |mode, (_, go)| mode | go),
            mtime: timestamp(status.mtime),
            atime: timestamp(status.mtime),
            ctime: timestamp(status.ctime),
            uid: status.uid,
            gid: status.gid,
            inode: status.inode,
            size: status.size,
            links: status.links,
            linktarget,
            linktarget_raw: is_raw.then(|| BASE64_STANDARD.encode(target)),
            extended_attributes: xattrs.collect(),
            device,
            content: match &node.content {
                Content::File(blocks) => Some(Cow::Borrowed(blocks)),
                _ => None,
            },
            subtree: node.directory().map(|directory| directory.id),
        }
    }
}

pub(super) fn encode(nodes: &[Node]) -> Vec<u8> {
    let mut text = br#"{"nodes":["#.to_vec();
    for (index, node) in nodes.iter().enumerate() {
        text.extend((index > 0).then_some(b','));
        serde_json::to_writer(&mut text, &JsonNode::from(node)).expect("the keys are strings");
    }
    text.extend(b"]}\n");
    text
}

fn invalid(what: impl std::fmt::Display) -> Error {
    Error::Damaged(format!("a directory cannot be read: {what}"))
}

fn decode_node(
    node: JsonNode<'_>,
    subtree: &mut impl FnMut(Id) -> Result<Arc<Directory>>,
) -> Result<Node> {
    let name = unquote(&node.name).filter(|name| {
        !matches!(&**name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0)
    });
    let name = name.ok_or_else(|| invalid(format_args!("{:?} is no name", node.name)))?;
    let bytes = |text: &str| BASE64_STANDARD.decode(text).map_err(invalid);
    let content = match node.kind {
        NodeType::File => Content::File(node.content.unwrap_or_default().into()),
        NodeType::Dir => Content::Directory(subtree(node.subtree.unwrap_or_default())?),
        NodeType::Symlink => Content::Symlink(match &node.linktarget_raw {
            Some(raw) => bytes(raw)?.into(),
            None => node.linktarget.as_bytes().into(),
        }),
        NodeType::Dev => Content::BlockDevice(node.device),
        NodeType::Chardev => Content::CharacterDevice(node.device),
        NodeType::Fifo => Content::Fifo,
        NodeType::Socket => Content::Socket,
    };
    let xattrs = node.extended_attributes.into_iter();
    let xattrs = xattrs.map(|x| Ok((x.name.into_owned(), bytes(&x.value.unwrap_or_default())?)));
    let special = SPECIAL_BITS.iter().filter(|(_, go)| node.mode & go != 0);
    let is_file = matches!(content, Content::File(_));
    Ok(Node {
        name,
        status: Status {
            mode: special.fold(node.mode & 0o777, |mode, (bit, _)| mode | bit),
            uid: node.uid,
            gid: node.gid,
            links: if is_file { node.links } else { 1 },
            inode: node.inode,
            size: if is_file { node.size } else { 0 },
            mtime: file_time(node.mtime),
            ctime: file_time(node.ctime),
        },
        xattrs: xattrs.collect::<Result<_>>()?,
        content,
    })
}

/// The entries of a tree. None of them leads out of its directory, or has the name of another.
pub(crate) fn decode(
    text: &[u8],
    mut subtree: impl FnMut(Id) -> Result<Arc<Directory>>,
) -> Result<Vec<Node>> {
    // One entry at a time is expanded, as a directory can have a million.
    let tree: JsonTree<&serde_json::value::RawValue> =
        serde_json::from_slice(text).map_err(invalid)?;
    let mut nodes = Vec::with_capacity(tree.nodes.len());
    for node in tree.nodes {
        let node = serde_json::from_str(node.get()).map_err(invalid)?;
        nodes.push(decode_node(node, &mut subtree)?);
    }
    match nodes.is_sorted_by(|a, b| a.name < b.name) {
        true => Ok(nodes),
        false => Err(invalid("its names are not in order")),
    }
}

/// The blobs that a tree refers to.
pub(crate) fn references(text: &[u8]) -> Result<impl Iterator<Item = BlobKey> + use<>> {
    #[derive(Deserialize)]
    struct References {
        content: Option<Vec<Id>>,
        subtree: Option<Id>,
    }
    let tree: JsonTree<References> = serde_json::from_slice(text).map_err(invalid)?;
    Ok(tree.nodes.into_iter().flat_map(|node| {
        let data = node.content.into_iter().flatten();
        let data = data.map(|id| (BlobKind::Data, id));
        data.chain(node.subtree.map(|id| (BlobKind::Tree, id)))
    }))
}
