//! Both ends of a backend that is on another machine.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use kontiki_base::error_chain;
use kontiki_restic::{Backend, FILE_BYTES_MAX, FileKind, FileName, Id};

use crate::protocol::{StorageAnswer, StorageOperation};

/// An answer, and the content of the file that was read.
pub type Answered = (StorageAnswer, Bytes);

/// Runs an operation for another machine. The call blocks.
pub fn execute(backend: &dyn Backend, operation: StorageOperation, content: Bytes) -> Answered {
    let done = |()| (StorageAnswer::Done, Bytes::new());
    let result = match operation {
        StorageOperation::List(kind) => {
            (backend.list(kind)).map(|files| (StorageAnswer::Files(files), Bytes::new()))
        }
        StorageOperation::Read(file, range) => {
            (backend.read(file, range)).map(|content| (StorageAnswer::Done, content))
        }
        StorageOperation::Write(file) => backend.write(file, content).map(done),
        StorageOperation::Remove(file) => backend.remove(file).map(done),
    };
    result.unwrap_or_else(|e| match e.kind() {
        io::ErrorKind::NotFound => (StorageAnswer::NotFound, Bytes::new()),
        io::ErrorKind::HostUnreachable => {
            (StorageAnswer::Unreachable(error_chain(&e)), Bytes::new())
        }
        _ => (StorageAnswer::Failed(error_chain(&e)), Bytes::new()),
    })
}

/// A backend whose operations a function has [`execute`]d elsewhere.
#[derive(Debug)]
pub struct RemoteBackend<F>(pub F);

impl<F: Fn(StorageOperation, Bytes) -> io::Result<Answered>> RemoteBackend<F> {
    fn call(&self, operation: StorageOperation, content: Bytes) -> io::Result<Answered> {
        match self.0(operation, content)? {
            (StorageAnswer::NotFound, _) => Err(io::ErrorKind::NotFound.into()),
            (StorageAnswer::Failed(why), _) => Err(io::Error::other(why)),
            (StorageAnswer::Unreachable(why), _) => {
                Err(io::Error::new(io::ErrorKind::HostUnreachable, why))
            }
            answered => Ok(answered),
        }
    }
}

impl<F> Backend for RemoteBackend<F>
where
    F: Fn(StorageOperation, Bytes) -> io::Result<Answered> + Send + Sync,
{
    fn list(&self, kind: FileKind) -> io::Result<Vec<(Id, u64)>> {
        match self.call(StorageOperation::List(kind), Bytes::new())? {
            (StorageAnswer::Files(files), _) => Ok(files),
            _ => Err(io::Error::other("the answer is no list of files")),
        }
    }

    fn read(&self, file: FileName, range: Option<Range<u64>>) -> io::Result<Bytes> {
        Ok(self
            .call(StorageOperation::Read(file, range), Bytes::new())?
            .1)
    }

    fn write(&self, file: FileName, content: Bytes) -> io::Result<()> {
        if content.len() > FILE_BYTES_MAX {
            let why =
                "a directory of the volume has too many entries; the limit is about 1.4 million";
            return Err(io::Error::other(why));
        }
        self.call(StorageOperation::Write(file), content).map(drop)
    }

    fn remove(&self, file: FileName) -> io::Result<()> {
        (self.call(StorageOperation::Remove(file), Bytes::new())).map(drop)
    }
}
