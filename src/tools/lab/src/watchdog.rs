//! The watchdog of a node in a lab (a local test cluster). The kernel's would reset the host.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use kontiki_host::watchdog::SIMULATED_WATCHDOG;
use rustix::fs::{CWD, FileType, Mode, mknodat};

/// Creates the device. When it expires, this process exits, which turns its node off.
pub(crate) fn start() -> io::Result<()> {
    let mode = Mode::RUSR | Mode::WUSR;
    mknodat(CWD, SIMULATED_WATCHDOG, FileType::Fifo, mode, 0)?;
    // A FIFO that is also open for writing has no end.
    let fifo = (File::options().read(true).write(true)).open(SIMULATED_WATCHDOG)?;
    let (sender, lines) = mpsc::sync_channel(1);
    std::thread::Builder::new().spawn(move || {
        let mut lines = BufReader::new(fifo).lines().map_while(Result::ok);
        lines.try_for_each(|line| sender.send(line))
    })?;
    std::thread::Builder::new().spawn(move || {
        let mut timeout = Duration::MAX;
        loop {
            match lines.recv_timeout(timeout) {
                Ok(line) => timeout = line.parse().map_or(Duration::MAX, Duration::from_secs),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        let _logged = writeln!(
            io::stderr(),
            "kontiki lab: the watchdog has turned this node off"
        );
        std::process::exit(1);
    })?;
    Ok(())
}
