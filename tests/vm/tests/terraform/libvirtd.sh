# Runs a libvirt daemon whose files are all in the directory $1. It is process 1 of namespaces of its own, so its machines end with it.
set -e
cd "$1"
mkdir -p pool var/log/qemu /run/libvirt
for dir in etc run var/lib var/log var/cache; do
  mkdir -p "$dir"
  mount --bind "$dir" "/$dir/libvirt"
done
# Without the host's services: cgroups, D-Bus, AppArmor and the daemon for logs.
mount -t sysfs none /sys
export DBUS_SYSTEM_BUS_ADDRESS=unix:path=/nonexistent
cat >etc/qemu.conf <<EOF
user = "root"
group = "root"
swtpm_user = "root"
swtpm_group = "root"
security_driver = "none"
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
max_core = 0
EOF
echo 'auth_unix_rw = "none"' >etc/libvirtd.conf
PATH=$PATH:/usr/sbin libvirtd &
wait
