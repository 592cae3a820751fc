//! A machine with the devices that Proxmox gives it by default.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result};
use kontiki_json::{Value, json};
use kontiki_vm::node_vm::{self, NodeVm};
use kontiki_vm::print_line;

use super::VM_LIFETIME_MAX;

const CONFIG: &str = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master\n\
    cluster: {init: {}}\nnode: {name: from-ide}\ntime: {servers: []}\n";

#[test]
fn the_config_is_found_on_an_ide_drive_and_the_guest_agent_answers() -> Result<()> {
    let image = node_vm::build_test_image(&kontiki_vm::find_workspace_program("kontiki")?)?;
    let (mut vm, []) = NodeVm::standalone("", [])?;
    let (files, iso, socket) = (vm.file("files"), vm.file("cidata.iso"), vm.file("agent"));
    std::fs::create_dir(&files)?;
    std::fs::write(files.join("user-data"), CONFIG)?;
    let mut xorriso = xtask::process::command("xorriso", "-as mkisofs -V cidata -r -o");
    xtask::process::Run::read(xorriso.args([&iso, &files]))?;
    vm.add_arguments(&format!(
        "-machine pc -drive if=none,id=cd,media=cdrom,file={} -device ide-cd,bus=ide.1,drive=cd \
         -chardev socket,id=agent,path={},server=on,wait=off -device virtio-serial \
         -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
        iso.display(),
        socket.display()
    ));
    let mut machine = vm.start_from_disk(&image, VM_LIFETIME_MAX)?;
    node_vm::wait_for_line(&mut machine, "name     from-ide", &mut |line| {
        print_line(line);
        assert!(
            !line.contains("maintenance mode"),
            "the config is not found"
        );
    })?;

    // As Proxmox does it: a connection for each command, which follows a synchronisation.
    let call = |name: &str| -> Result<Option<Value>> {
        let mut stream = UnixStream::connect(&socket)?;
        stream.set_read_timeout(Some(VM_LIFETIME_MAX))?;
        let sync = json!({"execute": "guest-sync-delimited", "arguments": {"id": 1}});
        writeln!(stream, "{sync}\n{}", json!({"execute": name}))?;
        let mut reader = BufReader::new(stream);
        reader.skip_until(0xff)?;
        let response = reader.lines().nth(1).transpose()?;
        Ok(response
            .map(|line| serde_json::from_str(&line))
            .transpose()?)
    };
    let returned = |name| anyhow::Ok(call(name)?.context("no response")?["return"].clone());
    assert_eq!(returned("guest-get-host-name")?["host-name"], "from-ide");
    let links = returned("guest-network-get-interfaces")?;
    assert_eq!(links[0]["hardware-address"], "52:54:00:00:00:01");
    assert_eq!(links[0]["ip-addresses"][0]["ip-address"], "10.0.2.15");
    assert_eq!(returned("guest-fsfreeze-freeze")?, json!(1));
    assert_eq!(returned("guest-fsfreeze-thaw")?, json!(1));
    // The connection ends without a response when the machine is off.
    assert_eq!(call("guest-shutdown")?, None);
    while machine.next_line()?.is_some() {}
    Ok(())
}
