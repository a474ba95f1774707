#!/usr/bin/env bash
# Follows docs/guides/install.md on three machines with a bare Debian: bare_machines.sh DEBIAN FOLDER
#
# FOLDER has the archive of the release, and a file for each block of commands on the page. Each machine has a root, a network and a
# host name of its own. Runs in new namespaces, with which everything disappears.
set -euo pipefail
debian=$1 folder=$2

# Runs commands on a machine, as a new login of root.
on() {
    nsenter "--net=/run/netns/$1" unshare --uts chroot "/mnt/$1/root" /usr/bin/env -i HOME=/root \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin bash -euc "echo $1 >/proc/sys/kernel/hostname; cd; $2" </dev/null
}

# Runs each line of a block on the machines that its comment names.
follow() {
    while read -r line; do
        machines=${line##*# on }
        if [ "$machines" = "each machine" ]; then machines="host1 host2 host3"; fi
        for machine in $machines; do
            if [[ $line == "systemctl enable --now quorate "* ]]; then
                on "$machine" "systemd-analyze verify --man=no quorate.service quorate@1.service quorate-proxy.service"
                on "$machine" "runuser -u quorate -- $(sed -n 's/^ExecStart=//p' "/mnt/$machine/root/etc/systemd/system/quorate.service")" &
            else
                on "$machine" "$line"
            fi
        done
    done <"$folder/$1"
}

mount -t tmpfs -o size=32g machines /mnt
mount -t tmpfs networks /run
ip link add switch up type bridge
for number in 1 2 3; do
    machine=host$number
    mkdir -p "/mnt/$machine"/{files,work,root}
    cd "/mnt/$machine"
    mount -t overlay -o "lowerdir=$debian,upperdir=files,workdir=work" machine root
    mount -t proc proc root/proc
    ip netns add "$machine"
    ip link add "$machine" up master switch type veth peer name eth0 netns "$machine"
    ip -n "$machine" address add "10.89.0.$number/24" dev eth0
    ip -n "$machine" link set eth0 up
    ip -n "$machine" link set lo up
    printf '127.0.0.1 localhost\n10.89.0.1 host1\n10.89.0.2 host2\n10.89.0.3 host3\n' >root/etc/hosts
    # This script is process 1, and sees the roots of all machines.
    printf '#!/bin/sh\nhost=$1; shift; exec chroot "/proc/1/root/mnt/$host/root" "$@"\n' | install /dev/stdin root/usr/local/bin/ssh
    cp "$folder"/*.tar.gz root/root
    on "$machine" "$(cat "$folder/program" <(echo) "$folder/service")"
    cd /
done

follow create
on host2 "until quorate status | grep -q ^Healthy; do sleep 0.2; done"
follow connect
# This tool finds no settings, as on a computer that does not belong to the cluster.
on host3 "cp /etc/quorate/{ca.crt,admin-password} .; export QUORATE_CONFIG=/nowhere; $(cat "$folder/elsewhere")"
