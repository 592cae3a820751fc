//! Tests with swap space, which only a virtual machine may be given.

use std::hint::black_box;
use std::process::Command;

use super::*;
use crate::mounts::{KernelMounts, Mounts};

const BYTES: usize = 8 << 20;

fn sh(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.expect("there is a shell").success(), "{script}");
}

#[test]
#[ignore = "needs a virtual machine"]
fn neither_the_process_nor_its_secret_volumes_are_swapped() {
    let group = "/sys/fs/cgroup/swap-test";
    KernelCgroups::default()
        .enter_top_level_group("swap-test")
        .expect("entered");
    let swapped_mib = || {
        // The kernel reports that it has reclaimed less.
        let _less = std::fs::write(format!("{group}/memory.reclaim"), "1G");
        let text = std::fs::read_to_string(format!("{group}/memory.swap.current"));
        text.expect("read").trim().parse::<u64>().expect("a number") >> 20
    };
    let mut guard = SwapGuard::open();
    guard.check();
    sh("modprobe brd rd_nr=1 rd_size=65536; mkswap /dev/ram0; swapon /dev/ram0");
    guard.check();

    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let secret = black_box(vec![7_u8; BYTES]);
    KernelMounts
        .unswappable_files(dirs[0].path())
        .expect("mounted");
    std::fs::write(dirs[0].path().join("key"), &secret).expect("written");
    assert_eq!(swapped_mib(), 0);

    sh(&format!("mount -t tmpfs none {}", dirs[1].path().display()));
    std::fs::write(dirs[1].path().join("key"), &secret).expect("written");
    assert!(swapped_mib() >= 4, "a plain tmpfs is swapped");

    assert!(!KernelCgroups::default().is_own_swap_forbidden());
    KernelCgroups::default()
        .protect_own_memory(1 << 20)
        .expect("protected");
    assert!(KernelCgroups::default().is_own_swap_forbidden());
}
