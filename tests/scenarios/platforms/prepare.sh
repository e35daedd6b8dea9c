#!/bin/sh
# `sh tests/scenarios/platforms/prepare.sh DIR` makes the directory for PYDRM_PLATFORMS_DIR. It needs root on Debian 12,
# debootstrap and micromamba. It installs nothing outside DIR, and starts no service.
#
#   DIR/bin       Docker, Compose, containerd and Kubernetes
#   DIR/cni       the network plugins for pods
#   DIR/root      Debian with systemd and Python 3.15, whose pip installs pydrm's dependencies without a network
#   DIR/base.tar  the same without curl, which stands in for the image python:3.15-slim
#
# None of them contains pydrm, so repeat this only when a dependency changes.
set -eu
project=$(cd "$(dirname "$0")/../../.." && pwd)
mkdir -p "$1" && cd "$1" && top=$PWD
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Codename: bookworm' 'Label: Debian' | head -n 1)
rm -rf base.tar bin cni conda debian root work
mkdir -p bin work/debs work/source work/apt/lists/partial work/apt/cache/archives/partial work/apt/none

echo "fetching the programs"
# Compose rejects the buildx of both Debian 13 and conda-forge, and uses the classic builder without one.
micromamba create -y -q -p "$top/conda" -c conda-forge docker-cli 'docker-compose>=5' \
    kubernetes-server kubernetes-node kubernetes-client etcd coredns
# Debian 12 has Docker 20, so the engine comes from Debian 13.
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" > work/apt/sources.list
newer="apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::sourcelist=$top/work/apt/sources.list
    -o Dir::Etc::sourceparts=$top/work/apt/none -o Dir::State::lists=$top/work/apt/lists -o Dir::Cache=$top/work/apt/cache"
$newer update
(
    cd work/debs
    $newer download docker.io containerd tini
    apt-get -qq -o APT::Sandbox::User=root download runc containernetworking-plugins \
        iptables libip4tc2 libip6tc2 libnetfilter-conntrack3 libnfnetlink0
    for package in *.deb; do dpkg -x "$package" "$top/debian"; done
)
for name in dockerd docker-proxy containerd containerd-shim-runc-v2 ctr runc docker docker-compose \
    etcd coredns kubeadm kubectl kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy; do
    found=$(find "$top/conda" "$top/debian" -name "$name" -type f -perm -u+x | head -n 1)
    ln -s "${found:?no package has $name}" "bin/$name"
done
ln -s "$top/debian/usr/bin/tini-static" bin/docker-init
ln -s "$top/debian/usr/lib/cni" cni
libraries=$top/debian/usr/lib/$(uname -m)-linux-gnu
for name in iptables ip6tables; do
    printf '#!/bin/sh\nLD_LIBRARY_PATH=%s XTABLES_LIBDIR=%s/xtables exec %s %s "$@"\n' \
        "$libraries" "$libraries" "$top/debian/usr/sbin/xtables-legacy-multi" "$name" > "bin/$name"
    chmod +x "bin/$name"
done

echo "building the root file system, which takes a few minutes"
unshare --mount /usr/sbin/debootstrap --variant=minbase \
    --include=ca-certificates,netbase,tzdata,systemd,systemd-sysv,systemd-container,dbus,iproute2,procps,curl \
    bookworm root "$mirror" > debootstrap.log
micromamba create -y -q -p "$top/root/usr/local/py" --relocate-prefix /usr/local/py --always-copy \
    -c conda-forge python=3.15 pip
rmdir root/usr/local/bin && ln -s py/bin root/usr/local/bin

micromamba create -y -q -p "$top/work/python" -c conda-forge python=3.15 pip
(cd "$project" && cp -r setup.py setup.cfg pyproject.toml README.md CHANGELOG.md LICENSE docs pydrm "$top/work/source")
work/python/bin/pip wheel -q -w root/wheels setuptools './work/source[all]' -r "$project/examples/deploy/requirements.txt"
rm root/wheels/pydrm-*.whl
printf '[global]\nno-index = true\nfind-links = /wheels\nroot-user-action = ignore\n' > root/etc/pip.conf

rm -rf work root/var/cache/apt/archives/*.deb root/var/lib/apt/lists/*_* root/var/lib/dbus/machine-id
: > root/etc/apt/sources.list
: > root/etc/resolv.conf
tar -C root --exclude ./usr/bin/curl -cf base.tar.new . && mv base.tar.new base.tar
