//! [`Vm`]: runs test binaries of this workspace in a virtual machine with Debian's kernel, for
//! tests of kernel features that the host may lack, such as IPVS. [`node_vm`] boots the node image.
//!
//! The virtual machine has neither disks nor an external network. Its initramfs contains the test
//! binaries, programs and libraries of the host, and the kernel modules, which the kernel loads on
//! demand. The test binaries run as root beside a minimal init process, one after the other. Their
//! output is printed as it arrives, and the machine ends with the last one.
//!
//! Without KVM the virtual machine is 15 to 25 times slower than the host: start one for several
//! suites, not for each test.

mod accelerator;
mod binaries;
// Generates the machine configs of a test cluster of node images.
mod cluster_configs;
mod debian_vm;
mod host_master;
mod initrd;
mod later_release;
pub mod node_vm;
mod qemu;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use xtask::process::{Run, command};

pub use binaries::{find_test_binary, find_workspace_program};
pub use cluster_configs::ClusterConfigs;
pub use debian_vm::DebianVm;
pub use host_master::{HostMaster, worker_config};
use kontiki_image::{FileTree, cpio, strip_debug_info};
pub use later_release::{build_later_test_image, copy_with_version, sign_release};
pub use qemu::{Accelerator, QemuConfig, QemuProcess};

/// Process 1 of the virtual machine.
const INIT: &str = include_str!("init");
/// The prefix of the line with which the init process reports the exit code.
const EXIT_MARKER: &str = "kontiki-vm: exit ";
/// The `PATH` of the command. The last directory contains the tools of busybox.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/busybox";
/// The directories of kernel modules in the initramfs.
const MODULES: [&str; 7] = [
    "kernel/arch",
    "kernel/crypto",
    "kernel/lib",
    "kernel/net",
    "kernel/drivers/net",
    "kernel/drivers/virtio",
    "kernel/drivers/block",
];
/// Files of the host that programs expect.
const FILES: [&str; 5] = [
    "/etc/passwd",
    "/etc/group",
    "/etc/protocols",
    "/etc/services",
    "/etc/nsswitch.conf",
];

/// The configuration of a virtual machine that runs one program.
#[derive(Clone, Debug)]
pub struct Vm {
    programs: Vec<String>,
    modules: Vec<&'static str>,
    files: Vec<(PathBuf, PathBuf)>,
    environment: BTreeMap<String, String>,
    timeout: Duration,
}

impl Vm {
    /// A virtual machine that is killed this long after its start.
    pub fn new(timeout: Duration) -> Vm {
        Vm {
            programs: vec!["modprobe".into()],
            modules: MODULES.into(),
            files: Vec::new(),
            environment: [("PATH", PATH), ("HOME", "/root")]
                .map(|(k, v)| (k.into(), v.into()))
                .into(),
            timeout,
        }
    }

    /// Adds programs of the host by name, with their libraries.
    #[must_use]
    pub fn with_programs(mut self, names: &[&str]) -> Vm {
        self.programs.extend(names.iter().map(ToString::to_string));
        self
    }

    /// Adds directories of kernel modules, as `kernel/fs/xfs`.
    #[must_use]
    pub fn with_modules(mut self, directories: &[&'static str]) -> Vm {
        self.modules.extend(directories);
        self
    }

    /// Adds a file or directory of the host at another path.
    #[must_use]
    pub fn with_file(mut self, from: impl Into<PathBuf>, to: impl Into<PathBuf>) -> Vm {
        self.files.push((from.into(), to.into()));
        self
    }

    /// Sets an environment variable of the program.
    #[must_use]
    pub fn with_env(mut self, name: &str, value: &str) -> Vm {
        self.environment.insert(name.into(), value.into());
        self
    }

    /// Runs the tests of several test binaries sequentially, and prints their output. A binary runs
    /// only the tests whose names contain one of its strings.
    ///
    /// # Errors
    /// A string matches no test, a test failed, or the virtual machine did not start or exceeded
    /// its timeout.
    pub fn run_suites(&self, suites: &[(PathBuf, &[&str])]) -> Result<()> {
        for (binary, names) in suites {
            for name in *names {
                let list = command(binary, "--list --format terse").arg(name).read()?;
                ensure!(
                    !list.is_empty(),
                    "no test of {} has `{name}` in its name",
                    binary.display()
                );
            }
        }
        let flags = [
            "--include-ignored",
            "--test-threads=1",
            "--color=never",
            "--show-output",
        ];
        let programs: Vec<(&Path, Vec<&str>)> = suites
            .iter()
            .map(|(binary, names)| (&**binary, [&flags, *names].concat()))
            .collect();
        ensure!(
            self.run_all(&programs)? == 0,
            "tests failed in the virtual machine"
        );
        Ok(())
    }

    /// Runs a program of the host in a new virtual machine, prints its output, and returns its exit
    /// code.
    ///
    /// # Errors
    /// The virtual machine cannot be created, exceeded its timeout, or ended before the program.
    pub fn run(&self, program: &Path, arguments: &[&str]) -> Result<i32> {
        self.run_all(&[(program, arguments.to_vec())])
    }

    /// Runs programs with their arguments one after the other, and returns the exit code of the
    /// last one that failed.
    fn run_all(&self, programs: &[(&Path, Vec<&str>)]) -> Result<i32> {
        let kernel = kernel_dir()?;
        let scratch = tempfile::tempdir()?;
        let initrd = scratch.path().join("initrd");
        write_initramfs(&self.initrd(&kernel, programs)?, &initrd)?;
        let (image, detection_cache_dir) =
            (kernel.join("vmlinuz"), kernel.parent().unwrap_or(&kernel));
        let accelerator =
            accelerator::detect(&image, &find_host_program("busybox")?, detection_cache_dir)?;
        let mut machine = QemuConfig::new(&image, &initrd, accelerator).start(self.timeout)?;
        while let Some(line) = machine.next_line()? {
            if let Some(code) = line.strip_prefix(EXIT_MARKER) {
                return code.parse().context("an exit code is a number");
            }
            print_line(&line);
        }
        bail!("the virtual machine ended before its programs")
    }

    fn initrd(&self, kernel: &Path, programs: &[(&Path, Vec<&str>)]) -> Result<FileTree> {
        let mut initrd = FileTree::default();
        initrd.add_file("/init", INIT, 0o755);
        initrd.copy_host_file(
            &find_host_program("busybox")?,
            Path::new("/busybox/busybox"),
        )?;
        // Not the shell of busybox, which prefers its built-in tools over the programs of the same
        // names.
        initrd::add_program(&mut initrd, Path::new("/bin/sh"))?;
        for name in &self.programs {
            initrd::add_program(&mut initrd, &find_host_program(name)?)?;
        }
        for file in FILES.iter().map(Path::new).filter(|f| f.exists()) {
            initrd.copy_host_file(file, file)?;
        }
        for (from, to) in &self.files {
            initrd.copy_host_tree(from, to)?;
        }
        let modules = only_entry(&kernel.join("lib/modules"))?;
        let target = Path::new("/lib/modules").join(modules.file_name().unwrap_or_default());
        for entry in std::fs::read_dir(&modules)? {
            let path = entry?.path();
            if path.is_file() {
                initrd.copy_host_file(&path, &target.join(path.file_name().unwrap_or_default()))?;
            }
        }
        for part in &self.modules {
            initrd.copy_host_tree(&modules.join(part), &target.join(part))?;
        }
        for (i, (program, _)) in programs.iter().enumerate() {
            initrd.add_file(format!("/program{i}"), strip_debug_info(program)?, 0o755);
            initrd::add_libraries(&mut initrd, program)?;
        }
        initrd.add_file("/command", self.command_script(programs), 0o644);
        Ok(initrd)
    }

    /// The shell script that sets the environment and runs the programs.
    fn command_script(&self, programs: &[(&Path, Vec<&str>)]) -> String {
        let exports = self.environment.iter();
        let exports: String = exports
            .map(|(name, value)| format!("export {name}={}\n", quoted(value)))
            .collect();
        let runs = programs.iter().enumerate().map(|(i, (_, arguments))| {
            let arguments: String = arguments
                .iter()
                .map(|a| format!(" {}", quoted(a)))
                .collect();
            format!("/program{i}{arguments} || code=$?\n")
        });
        format!("{exports}code=0\n{}exit $code\n", runs.collect::<String>())
    }
}

/// Writes a tree as an initramfs.
fn write_initramfs(tree: &FileTree, to: &Path) -> Result<()> {
    let file = BufWriter::new(File::create(to)?);
    cpio::write(tree, file).context("cannot write the initramfs")
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The directory with the unpacked kernel package.
fn kernel_dir() -> Result<PathBuf> {
    xtask::artefacts::vm_kernel().map(PathBuf::from)
}

/// Finds a program of the host.
fn find_host_program(name: &str) -> Result<PathBuf> {
    xtask::process::find_program(name)
        .with_context(|| format!("{name} is not installed; `tests/scripts/setup test` installs it"))
}

fn only_entry(directory: &Path) -> Result<PathBuf> {
    let entry = std::fs::read_dir(directory)?.next();
    Ok(entry
        .with_context(|| format!("{} is empty", directory.display()))??
        .path())
}

/// Prints a line to the output of the test.
#[allow(clippy::print_stdout, reason = "a test's own output")]
pub fn print_line(line: &str) {
    println!("{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_matches_no_test_is_an_error() {
        let suite = (
            std::env::current_exe().unwrap(),
            &["tests::", "renamed::"][..],
        );
        let error = Vm::new(Duration::ZERO).run_suites(&[suite]).unwrap_err();
        assert!(error.to_string().contains("`renamed::`"), "{error}");
    }
}
