//! The network namespace of a pod.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;

use rustix::io::Errno;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::error::{Context, Error};
use crate::links::Links;
use crate::request::variable;

pub(crate) struct Namespace {
    pub(crate) path: String,
    pub(crate) links: Links,
    file: File,
    host: File,
}

fn enter(namespace: &File) -> Result<(), Errno> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
}

impl Namespace {
    /// Opens `CNI_NETNS`.
    pub(crate) fn open() -> Result<Namespace, Error> {
        let path = variable("CNI_NETNS")?;
        let invalid = |cause| Error::Namespace {
            path: path.clone(),
            cause,
        };
        let host = File::open("/proc/self/ns/net").context("open the node's network namespace")?;
        let file = File::open(&path).map_err(invalid)?;
        let identity = |file: &File| file.metadata().map(|m| (m.dev(), m.ino())).ok();
        if identity(&file) == identity(&host) {
            let cause = io::Error::new(io::ErrorKind::InvalidInput, "it is that of the node");
            return Err(invalid(cause));
        }
        enter(&file).map_err(|e| invalid(e.into()))?;
        let links = Links::open();
        enter(&host).expect("the process can return to its namespace");
        let links = links.context("open a netlink socket")?;
        Ok(Namespace {
            path,
            links,
            file,
            host,
        })
    }

    /// As [`Namespace::open`], but `None` if the runtime has removed or unmounted the namespace.
    pub(crate) fn open_if_exists() -> Result<Option<Namespace>, Error> {
        use io::ErrorKind::{InvalidInput, NotFound};
        match Namespace::open() {
            Err(Error::Variable(_)) => Ok(None),
            Err(Error::Namespace { cause, .. })
                if matches!(cause.kind(), NotFound | InvalidInput) =>
            {
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Runs code that uses the sysctls of the pod.
    pub(crate) fn run(&self, inside: impl FnOnce()) -> Result<(), Error> {
        enter(&self.file).context("enter the pod's network namespace")?;
        inside();
        enter(&self.host).expect("the process can return to its namespace");
        Ok(())
    }
}
