#!/bin/sh
# Installs Kontiki from a release, after it has verified the signature and the checksum:
#
#   sh install.sh URL|DIRECTORY
#
# With apt it installs the Debian package, with dnf the rpm. Elsewhere, or with PREFIX set, it
# puts the program into PREFIX/bin (default /usr/local), and containerd, runc, the CNI plugins
# and the network tools into PREFIX/lib/kontiki.
# It starts no node; one that runs is restarted, and keeps its pods.
#
# KONTIKI_KEYS replaces the trusted public keys: a file such as NAME.pub, or its text.
# ALLOW_DOWNGRADE=1 accepts an older release.
set -eu

fail() {
  echo "install.sh: $*" >&2
  exit 1
}

# fetch DIRECTORY NAME
fetch() {
  case $1 in
    http://* | https://*) curl --fail --silent --show-error --location --output "$work/$2" "$1/$2" ;;
    *) cp "$1/$2" "$work/$2" ;;
  esac
}

# download NAME
download() {
  fetch "$source" "$1" || fail "cannot get $source/$1; nothing was installed"
}

# A key of minisign is an algorithm (2 bytes), an id (8) and an Ed25519 key (32). A signature has
# the same prefix, and signs the BLAKE2b hash of the file.
verify_file() {
  sed -n 2p "$work/release.json.minisig" | base64 -d 2>/dev/null | tail -c 64 >"$work/signature"
  openssl dgst -blake2b512 -binary "$work/release.json" >"$work/hash"
  openssl pkeyutl -verify -rawin -pubin -keyform DER -inkey "$work/key.der" \
    -in "$work/hash" -sigfile "$work/signature" >/dev/null 2>&1
}

# OpenSSL 1.1.1 verifies Ed25519 only in certificates and their requests. The comment of the
# signature has that of a request whose name is the hash of the file. A failure exits with 0 too.
verify_request() {
  {
    echo MIHKMH4CAQAwSzFJMEcGA1UEAwxA | base64 -d
    sha256sum <"$work/release.json" | head -c 64
    cat "$work/key.der"
    echo oAAwBQYDK2VwA0EA | base64 -d
    sed -n '3s/.* pkcs10://p' "$work/release.json.minisig" | base64 -d 2>/dev/null
  } | openssl req -config /dev/null -inform DER -verify -noout 2>&1 | grep -q 'verify OK$'
}

is_signed() {
  for key in $keys; do
    { echo MCowBQYDK2VwAyEA | base64 -d && echo "$key" | base64 -d | tail -c 32; } >"$work/key.der"
    $verify && return
  done
  return 1
}

# The string after a pattern in the manifest.
field() {
  tr -d ' \n' <"$work/release.json" | sed -n "s/.*$1:\"\([^\"]*\)\".*/\1/p"
}

# is_older A B. With `~`, a pre-release sorts before its release.
is_older() {
  [ "$1" != "$2" ] && [ "$(printf '%s\n' "$1" "$2" | tr - '~' | sort -V | head -n 1 | tr '~' -)" = "$1" ]
}

# A function, so that a truncated script does nothing.
main() {
  umask 022
  keys=${KONTIKI_KEYS:-"@KEYS@"}
  [ ! -f "$keys" ] || keys=$(cat "$keys")
  keys=$(printf '%s\n' "$keys" | tr -s ' \r' '\n' | grep '^RW[A-Za-z0-9+/]\{54\}$') ||
    fail "KONTIKI_KEYS is neither a public key of minisign nor a file with one"
  [ $# -eq 1 ] && [ "${1#-}" = "$1" ] || fail "give the URL or the directory of a release: sh install.sh URL"
  source=${1%/}
  case $(openssl version 2>/dev/null) in
    "OpenSSL "[3-9]*) verify=verify_file ;;
    "OpenSSL 1.1.1"*) verify=verify_request ;;
    *) fail "the signature cannot be verified without OpenSSL 1.1.1 or newer; install the package openssl" ;;
  esac
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT

  machine=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
  # Raspberry Pi OS can have a 64-bit kernel under 32-bit programs.
  [ "$(getconf LONG_BIT 2>/dev/null)" != 32 ] || fail "this is a 32-bit system; Kontiki needs a 64-bit one, for amd64 or arm64"
  if fetch "$source/$machine" release.json 2>"$work/error"; then
    source=$source/$machine
  else
    fetch "$source" release.json 2>/dev/null || fail "$source has no release for $machine: $(cat "$work/error")"
  fi
  download release.json.minisig
  is_signed || fail "release.json is not signed with a trusted key, or was changed; nothing was installed"

  architecture=$(field '"architecture"')
  [ "$architecture" = "$machine" ] || fail "the release is for $architecture, and this machine needs one for $machine"

  prefix=${PREFIX:-/usr/local}
  file=kontiki.tar.gz program=$prefix/bin/kontiki
  if [ -z "${PREFIX:-}" ]; then
    ! command -v dnf >/dev/null || file=kontiki.rpm
    ! command -v apt-get >/dev/null || file=kontiki.deb
  fi
  if [ $file != kontiki.tar.gz ]; then
    [ ! -e $program ] || fail "$program would hide the program of the package. Remove it, or replace it with PREFIX=/usr/local"
    [ "$(id -u)" -eq 0 ] || fail "installing the package requires root; use sudo"
    program=/usr/bin/kontiki
  fi
  version=$(field '"version"')
  required=$(field '"upgradesFrom"')
  installed=$("$program" --version 2>/dev/null | sed -n 's/.*+kontiki//p')
  if [ -n "$installed" ]; then
    if is_older "$version" "$installed" && [ -z "${ALLOW_DOWNGRADE:-}" ]; then
      fail "release $version is older than the installed $installed; ALLOW_DOWNGRADE=1 installs it anyway"
    fi
    ! is_older "$installed" "$required" || fail "the release cannot upgrade the installed $installed: upgrade to $required first"
  fi

  download $file
  [ "$(sha256sum <"$work/$file" | cut -d ' ' -f 1)" = "$(field "\"$file\":{\"bytes\":[0-9]*,\"sha256\"")" ] ||
    fail "$file does not match release.json: it is incomplete, damaged or changed; nothing was installed"

  if [ $file = kontiki.rpm ]; then
    verb=install
    [ "$installed" != "$version" ] || verb=reinstall
    # The signature of the release has been verified.
    dnf $verb -y --setopt=localpkg_gpgcheck=0 "$work/$file" </dev/null
    return
  fi
  if [ $file = kontiki.deb ]; then
    # apt reads the file as another user.
    chmod 755 "$work"
    apt-get install --simulate --allow-downgrades "$work/$file" >/dev/null 2>&1 || apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y --reinstall --allow-downgrades --no-install-recommends "$work/$file" </dev/null
    return
  fi
  # Below the prefix, because /tmp may not allow programs, and so that files are moved in one step.
  mkdir -p "$prefix/bin" "$prefix/lib/kontiki" && new=$(mktemp -d "$prefix/lib/kontiki/.new.XXXXXX") ||
    fail "cannot write to $prefix; use sudo, or set PREFIX"
  trap 'rm -rf "$work" "$new"' EXIT
  tar -xzf "$work/$file" -C "$new" || fail "cannot unpack $file into $prefix; nothing was installed"
  "$new/bin/kontiki" --version >/dev/null ||
    fail "the program does not run on this system: it needs glibc 2.28 or newer; nothing was installed"
  for part in $(cd "$new" && find . -type f | sort -r); do
    mkdir -p "$prefix/${part%/*}"
    mv -f "$new/$part" "$prefix/$part"
  done
  # A moved file keeps its SELinux label.
  ! command -v restorecon >/dev/null || restorecon -R "$program" "$prefix/lib/kontiki"
  if grep -qs "^ExecStart=\"$program\"" /etc/systemd/system/kontiki.service; then
    systemctl try-restart --no-block kontiki.service
    echo "Kontiki $version is installed. A node that runs restarts now, and keeps its pods."
    return
  fi
  echo "Kontiki $version is installed. \`kontiki up\` starts a cluster on this machine; \`kontiki join\` joins one."
}

main "$@"
