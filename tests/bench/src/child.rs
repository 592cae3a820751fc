//! Runs the benchmark program itself as a child process. Parent and child exchange requests and
//! responses as lines of JSON over standard input and output.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, anyhow, bail};
use kontiki_json::Value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncBufReadExt;

/// The argument that starts this program as a child; the kind of child follows it.
pub const CHILD_FLAG: &str = "--child";

/// The operation of the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadOperation {
    /// Each worker writes one key after the other.
    Put,
    /// Each worker reads the same key, linearizably.
    Get,
}

/// Requests to a load generator.
#[derive(Debug, Serialize, Deserialize)]
pub enum LoadRequest {
    /// Start workers.
    Start {
        /// The operation that the workers repeat.
        work: LoadOperation,
        /// The number of workers.
        workers: usize,
    },
    /// Return the counts since they were started.
    Sample,
    /// Stop the workers.
    Stop,
}

/// A request to a child; `R` are the requests that only its kind supports.
#[derive(Debug, Serialize, Deserialize)]
pub enum ChildRequest<R> {
    /// A request that all load generators support.
    Load(LoadRequest),
    /// A request that only this kind of child supports.
    Specific(R),
}

/// A running child. Dropping it kills it.
#[derive(Debug)]
pub struct Child {
    name: String,
    process: std::process::Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Child {
    /// Starts this program as a child of a kind.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(kind: &str, name: &str) -> Result<Child> {
        let mut process = Command::new(std::env::current_exe()?)
            .args([CHILD_FLAG, kind])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {name}"))?;
        let input = process
            .stdin
            .take()
            .context("the child has no stdin pipe")?;
        let output = process
            .stdout
            .take()
            .context("the child has no stdout pipe")?;
        Ok(Child {
            name: name.to_owned(),
            process,
            input,
            output: BufReader::new(output),
        })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Sends a request, whose response is read by [`Child::receive`].
    ///
    /// # Errors
    /// The child has ended.
    pub fn send<R: Serialize>(&mut self, request: &ChildRequest<R>) -> Result<()> {
        let mut line = serde_json::to_string(request)?;
        line.push('\n');
        self.input
            .write_all(line.as_bytes())
            .with_context(|| format!("{} has ended", self.name))
    }

    /// Reads the next response.
    ///
    /// # Errors
    /// The child has ended, or refuses the request.
    pub fn receive<A: DeserializeOwned>(&mut self) -> Result<A> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            bail!("{} has ended", self.name);
        }
        let answer: Result<A, String> = serde_json::from_str(&line)
            .with_context(|| format!("{} answers {line:?}", self.name))?;
        answer.map_err(|e| anyhow!("{}: {e}", self.name))
    }

    /// Sends a request and reads its response.
    ///
    /// # Errors
    /// The child has ended, or refuses the request.
    pub fn request<R: Serialize, A: DeserializeOwned>(
        &mut self,
        request: &ChildRequest<R>,
    ) -> Result<A> {
        self.send(request)?;
        self.receive()
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.kill();
    }
}

/// The request handler of a child.
pub trait ServeRequests {
    /// The requests that only this kind of child supports.
    type Request: DeserializeOwned;

    /// Answers one request.
    fn serve(
        &mut self,
        request: ChildRequest<Self::Request>,
    ) -> impl Future<Output = Result<Value>>;
}

/// Serves requests until standard input is closed, which happens when the parent exits.
///
/// # Errors
/// Reading standard input or writing standard output fails.
pub async fn run(mut child: impl ServeRequests) -> Result<()> {
    let mut lines = tokio::io::BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match serde_json::from_str(&line) {
            Ok(request) => child.serve(request).await.map_err(|e| format!("{e:#}")),
            Err(e) => Err(format!("an unknown request: {e}")),
        };
        let mut text = serde_json::to_string(&answer)?;
        text.push('\n');
        let mut out = std::io::stdout().lock();
        out.write_all(text.as_bytes())?;
        out.flush()?;
    }
    Ok(())
}
