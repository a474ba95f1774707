#!/usr/bin/env bash
# Follows docs/guides/install.md on three machines with a bare Debian: installed.sh DEBIAN FOLDER
#
# FOLDER has the archive of the release, and a file for each block of commands on the page. Each machine is a root of its own. They share
# the network, so only the address of the console differs from the page. Runs in new namespaces, with which everything disappears.
set -euo pipefail
debian=$1 folder=$2

# Runs a block of commands on a machine, as a new login of root.
on() {
    chroot "/mnt/$1/root" /usr/bin/env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
        bash -euc "cd; $(cat "$folder/$2")"
}

ip link set lo up
mount -t tmpfs -o size=32g machines /mnt
for machine in 1 2 3; do
    mkdir -p "/mnt/$machine"/{files,work,root}
    cd "/mnt/$machine"
    mount -t overlay -o "lowerdir=$debian,upperdir=files,workdir=work" machine root
    mount -t proc proc root/proc
    printf '127.0.0.1 localhost\n127.0.1.1 host1\n127.0.1.2 host2\n127.0.1.3 host3\n' >root/etc/hosts
    cp "$folder"/*.tar.gz root/root
    on "$machine" program
    on "$machine" service
    cd /
done

on 1 create
for machine in 1 2 3; do
    root=/mnt/$machine/root
    if [ "$machine" != 1 ]; then cp /mnt/1/root/etc/quorate/{cluster.key,ca.crt,admin-password} "$root/etc/quorate"; fi
    on "$machine" owner
    sed "s/^id = 1/id = $machine/; s/^listen = \"host1/listen = \"host$machine/; s/127.0.0.1:8080/127.0.1.$machine:8080/" \
        "$folder/settings" >"$root/etc/quorate/quorate.toml"
    if [ -f "$folder/proxy" ]; then
        cat "$folder/more-settings" >>"$root/etc/quorate/quorate.toml"
        sed "s/LISTEN=host1/LISTEN=host$machine/; s/127.0.0.1:8080/127.0.1.$machine:8080/" "$folder/proxy" >"$root/etc/quorate/proxy.env"
        chroot "$root" systemd-analyze verify --man=no quorate@1.service quorate-proxy.service
    fi
    on "$machine" check
    # What `systemctl enable --now quorate` would start.
    chroot "$root" systemd-analyze verify --man=no quorate.service
done
for machine in 1 2 3; do
    on "$machine" serve >/dev/null 2>&1 &
done
on 2 connect
