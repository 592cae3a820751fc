//! The image of the sample.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;
use serde_json::json;

use super::archive::{cached, own_architecture, write_image_for};
use super::debian::{find, find_one, unpack, unpack_foreign};
use crate::process::{Run, command};

const PACKAGES: &str =
    "nginx nginx-common busybox-static libc6 libcrypt1 libpcre2-8-0 libssl3 zlib1g";
const DIRECTORIES: &str = "bin etc/nginx lib lib64 tmp var/log/nginx var/lib/nginx run usr/sbin usr/share/nginx/html root";
const LIBRARIES: &str = "libc.so* libm.so* libdl.so* libpthread.so* libcrypt.so* libpcre2-8.so* \
    libssl.so* libcrypto.so* libz.so* libnss_files*.so* ld-*.so*";
const APPLETS: &str = "sh ls cat echo sleep wget nslookup ps id env hostname head grep vi ip ping \
    true false stat date mount df timeout touch rm mkdir seq tail nc";
const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nwww-data:x:33:33:www-data:/var/www:/bin/sh\n";
const NGINX_CONF: &str = "\
user www-data;
worker_processes 1;
error_log /dev/stderr notice;
pid /run/nginx.pid;
events { worker_connections 1024; }
http {
  include /etc/nginx/mime.types;
  access_log /dev/stdout;
  server {
    listen 80;
    listen [::]:80;
    root /usr/share/nginx/html;
  }
}
";
const INDEX: &str = "\
<!DOCTYPE html>
<html><head><title>Welcome to nginx!</title></head>
<body><h1>Welcome to nginx!</h1><p>Served by a pod of Kontiki.</p></body></html>
";

/// The archive of the image `docker.io/library/nginx:stable`: the real nginx with its libraries,
/// and busybox for a shell, wget and nslookup.
pub fn web_image() -> Result<String> {
    web_image_for(own_architecture())
}

/// As [`web_image`], for `amd64` or `arm64`.
pub fn web_image_for(architecture: &str) -> Result<String> {
    let name = format!("nginx-stable-{architecture}");
    cached(&name, include_str!("web_image.rs"), |work| {
        build(architecture, work)
    })
}

fn build(architecture: &str, work: &Path) -> Result<()> {
    let (all, root) = (work.join("all"), work.join("root"));
    let packages = Vec::from_iter(PACKAGES.split_whitespace());
    if architecture == own_architecture() {
        unpack(&packages, &all)?;
    } else {
        unpack_foreign(architecture, &packages, &all)?;
    }
    for dir in DIRECTORIES.split_whitespace() {
        fs::create_dir_all(root.join(dir))?;
    }
    command("chmod", "1777 tmp").current_dir(&root).run()?;
    for file in ["usr/sbin/nginx", "etc/nginx/mime.types"] {
        fs::copy(all.join(file), root.join(file))?;
    }
    let names = LIBRARIES.replace(' ', " -o -name ");
    let libraries = find(
        &all,
        &format!("-path */lib/*-linux-gnu/* ( -name {names} )"),
    )?;
    let mut copy = command("cp", "-P -t lib");
    copy.args(libraries).current_dir(&root).run()?;
    if architecture == "amd64" {
        let loader = "ld-linux-x86-64.so.2";
        symlink(format!("/lib/{loader}"), root.join("lib64").join(loader))?;
    }
    // Its directory depends on the release of Debian.
    let busybox = find_one(&all, "-type f -path */bin/busybox")?;
    fs::copy(busybox, root.join("bin/busybox"))?;
    for applet in APPLETS.split_whitespace() {
        symlink("busybox", root.join("bin").join(applet))?;
    }
    fs::write(root.join("etc/passwd"), PASSWD)?;
    fs::write(root.join("etc/group"), "root:x:0:\nwww-data:x:33:\n")?;
    fs::write(root.join("etc/nginx/nginx.conf"), NGINX_CONF)?;
    fs::write(root.join("usr/share/nginx/html/index.html"), INDEX)?;
    let config = json!({
        "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"],
        "Cmd": ["/usr/sbin/nginx", "-g", "daemon off;"],
        "ExposedPorts": {"80/tcp": {}},
        "StopSignal": "SIGQUIT",
    });
    write_image_for(
        architecture,
        work,
        "docker.io/library/nginx:stable",
        &config,
    )
}
