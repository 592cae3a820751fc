//! The images of databases, with busybox for a shell. Their programs run as user 1001.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;
use serde_json::json;

use super::archive::{cached, write_image};
use super::debian::{dependency, find, find_one, unpack, with_libraries};
use crate::process::{Run, command};

const RECIPE: &str = include_str!("database_image.rs");

/// The archive of the image `localhost/postgresql:test`.
pub fn postgresql_image() -> Result<String> {
    cached("postgresql", RECIPE, |work| {
        let server = dependency("postgresql", "postgresql-")?;
        let client = server.replace("postgresql-", "postgresql-client-");
        let root = work.join("root");
        unpack_with_libraries(&[&server, &client], "llvm perl", &root)?;
        let compiler = "-maxdepth 3 ( -name bitcode -o -name llvmjit* )";
        let compiler = find(&root.join("usr/lib/postgresql"), compiler)?;
        command("rm", "-rf").args(compiler).run()?;
        finish(work, "postgresql", "*/usr/lib/postgresql/*/bin")
    })
}

/// The archive of the image `localhost/zookeeper:test`.
pub fn zookeeper_image() -> Result<String> {
    cached("zookeeper", RECIPE, |work| {
        let java = dependency("default-jre-headless", "openjdk")?;
        let unused = "cups nss3 asound font freetype harfbuzz lcms jpeg pcsc";
        unpack_with_libraries(&[&java, "libzookeeper-java"], unused, &work.join("root"))?;
        finish(work, "zookeeper", "*/usr/lib/jvm/java-*-openjdk-*/bin")
    })
}

/// Leaves out the libraries whose name contains a word of `unused`.
fn unpack_with_libraries(packages: &[&str], unused: &str, root: &Path) -> Result<()> {
    let is_unused = |name: &str| unused.split(' ').any(|word| name.contains(word));
    let mut packages = with_libraries(packages, is_unused)?;
    packages.push("busybox-static".to_owned());
    unpack(&packages, root)
}

/// `programs` is a pattern for the directory of the database's programs.
fn finish(work: &Path, name: &str, programs: &str) -> Result<()> {
    let root = work.join("root");
    let in_root = |program, arguments| command(program, arguments).current_dir(&root).run();
    in_root("rm", "-rf usr/share/doc usr/share/man")?;
    in_root("rm", "-rf usr/share/locale usr/share/maven-repo")?;
    in_root("mkdir", "-p bin etc tmp")?;
    in_root("chmod", "1777 tmp")?;
    let busybox = root.join("bin/busybox");
    if !busybox.exists() {
        fs::rename(root.join("usr/bin/busybox"), &busybox)?;
    }
    for applet in command(busybox, "--list").read()?.lines() {
        let link = root.join("bin").join(applet);
        if !link.exists() {
            symlink("busybox", link)?;
        }
    }
    let users = format!("root:x:0:0::/root:/bin/sh\n{name}:x:1001:1001::/tmp:/bin/sh\n");
    fs::write(root.join("etc/passwd"), users)?;
    let groups = format!("root:x:0:\n{name}:x:1001:\n");
    fs::write(root.join("etc/group"), groups)?;
    let programs = find_one(&root, &format!("-type d -path {programs}"))?;
    let programs = programs.strip_prefix(&root)?.display();
    let path = format!("PATH=/{programs}:/usr/bin:/bin");
    let config = json!({"Env": [path], "User": "1001", "Cmd": ["/bin/sh"]});
    write_image(work, &format!("localhost/{name}:test"), &config)
}
