//! Tests of [`Vm`], the runner of programs in a virtual machine: exit codes and timeouts.

use std::path::Path;
use std::time::{Duration, Instant};

use kontiki_vm::Vm;

const SHELL: &str = "/bin/sh";

#[test]
fn the_exit_code_of_the_program_is_returned() -> anyhow::Result<()> {
    let vm = Vm::new(Duration::from_secs(180)).with_env("GREETING", "it's a machine");
    let script = r#"test "$GREETING" = "it's a machine" && test $$ != 1 && modprobe ip_vs && printf "no newline" && exit 3"#;
    assert_eq!(vm.run(Path::new(SHELL), &["-c", script])?, 3);
    Ok(())
}

#[test]
fn a_virtual_machine_is_killed_after_its_timeout() {
    let start = Instant::now();
    let vm = Vm::new(Duration::from_secs(1));
    let error = vm.run(Path::new(SHELL), &["-c", "sleep 1000"]);
    let error = error.expect_err("the timeout is too short to boot");
    assert!(
        error.to_string().contains("did not end within 1s"),
        "{error:#}"
    );
    assert!(start.elapsed() < Duration::from_secs(60));
}
