#!/bin/bash
# `kubernetes_machine.sh run CGROUP` runs a machine of kubernetes.py in the current directory, until its standard input
# is closed. It then kills all the machine's processes and removes its cgroups, even if the caller was killed.
# It reads the variables NAME, ADDRESS and KUBECONFIG, and prints the id of its first process.
#
# The machine has its own user namespace. The kubelet would otherwise insist on changing the kernel's global settings.
set -euo pipefail

cgroups() {  # the directory of cgroup $1 in each hierarchy, below ours
    while IFS=: read -r _ controller path; do
        controller=${controller#name=}
        hierarchy=/sys/fs/cgroup/${controller:-unified}
        if [ -d "$hierarchy" ]; then echo "$hierarchy${path%/}/$1"; fi
    done < /proc/self/cgroup
}

run() {
    groups=$(cgroups "$1")
    trap stop EXIT
    "$0" enter "$1" < /dev/null &
    outer=$!
    exec >&2
    while [ "$(readlink "/proc/$outer/ns/user")" = "$(readlink /proc/self/ns/user)" ]; do sleep 0.1; done
    for map in uid_map gid_map; do echo "0 0 65536" > "/proc/$outer/$map"; done
    read -r || true
}

stop() {
    set +e
    kill -KILL "$outer"
    for group in $groups; do
        # A cgroup can be removed once its last process has exited.
        for _ in $(seq 600); do
            if [ ! -d "$group" ] || find "$group" -depth -type d -delete 2> /dev/null; then break; fi
            sleep 0.1
        done
    done
}

enter() {
    for group in $(cgroups "$1"); do
        mkdir "$group"
        if [ -e "$group/cpuset.cpus" ]; then
            for file in cpuset.cpus cpuset.mems; do cat "$group/../$file" > "$group/$file"; done
        fi
        # By default, its servers and pods together would get the CPU time of one process.
        if [ -e "$group/cpu.shares" ]; then echo 3072 > "$group/cpu.shares"; fi
        echo $$ > "$group/cgroup.procs"
    done
    exec unshare --user sh -c 'until grep -q . /proc/self/gid_map; do sleep 0.1; done; exec "$@"' sh \
        unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child "$0" init
}

init() {
    # /proc is still the caller's, so this is the process id that the caller sees.
    read -r pid _ < /proc/self/stat
    mount -t proc proc /proc
    for settings in /proc/sys/{fs,kernel,vm} /etc; do mount --rbind -o ro "$settings" "$settings"; done
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controller _; do
        case $controller in
            "") continue ;;
            name=*) options=none,$controller ;;
            *) options=$controller ;;
        esac
        mount --mkdir -t cgroup -o "$options" cgroup "/sys/fs/cgroup/${controller#name=}"
    done < /proc/self/cgroup
    mount -t tmpfs tmpfs /run
    for directory in lib log; do mount --rbind "$directory" "/var/$directory"; done
    mount --make-rshared /
    hostname "$NAME"
    echo "$pid"
    exec >&2

    # The caller now connects the network.
    until ip route | grep -q default; do sleep 0.1; done
    containerd --config containerd.toml &>> containerd.log &
    until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
    kubelet --config kubelet.json --kubeconfig "$KUBECONFIG" --node-ip "$ADDRESS" &>> kubelet.log &
    kube-proxy --config kube-proxy.json &>> kube-proxy.log &
    wait
}

"$@"
