"""
A Kubernetes cluster of two machines with the real kubelet, containerd, runc and kube-proxy.

Everything runs in anonymous network namespaces without a route out, so no image can be pulled. The control plane's
namespace routes between the machines, and reaches pods and Services. Machine N has the address 10.88.N.2, and its pods
are in 10.89.N.0/24. No NetworkPolicy is enforced.
"""

import contextlib
import json
import os
import secrets
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.scenarios.kubernetes.control_plane import HOST, SERVICE_SUBNET, ControlPlane
from tests.scenarios.platforms.feeds import eventually
from tests.scenarios.platforms.prepared import missing, prepared
from tests.support.namespaces import Namespace

__all__ = ["SANDBOX_IMAGE", "Cluster", "Machine", "requirements", "started_cluster"]

SANDBOX_IMAGE = "sandbox:1"
_DISKS_PER_MACHINE = 12


def requirements() -> Path:
    """Return the prepared directory. Skip the test if this machine cannot run the cluster."""
    directory = prepared("bash", "nft", "openssl")
    if not Path("/sys/fs/cgroup/memory").is_dir():
        missing("the kubelets need cgroup v1; boot with systemd.unified_cgroup_hierarchy=0")
    if subprocess.run(["unshare", "--user", "--net", "true"], capture_output=True, check=False).returncode:
        missing("the kubelets need user and network namespaces")
    return directory


@contextlib.contextmanager
def started_cluster(directory: Path, images: Path) -> Iterator[Cluster]:
    """Run a cluster, and move this thread into its network. *images* is from `docker save`, with `SANDBOX_IMAGE`."""
    programs = requirements()
    with (
        Namespace() as network,
        network.entered(),
        contextlib.closing(Cluster(directory, network, programs)) as cluster,
    ):
        cluster.start()
        cluster.load(images)
        yield cluster


class Cluster(ControlPlane):
    """
    Attributes:
        environment: For a shell in which `kubectl` uses this cluster, and `pydrm` is installed.
        machines: By name. Each has its logs in the directory of that name.
    """

    def __init__(self, directory: Path, network: Namespace, programs: Path) -> None:
        super().__init__(directory, network, f"{programs}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}")
        self.machines = {f"n{number}": Machine(self, number, programs / "cni") for number in (1, 2)}

    def start(self) -> None:
        super().start()
        self.boot()
        self._create_disks()

    def close(self) -> None:
        for machine in self.machines.values():
            machine.close()
        super().close()

    def boot(self) -> None:
        for machine in self.machines.values():
            machine.boot()
        self.network.run(f"ip route add {SERVICE_SUBNET} via {self.machines['n1'].address}")
        for machine in self.machines.values():
            machine.wait_until_ready()

    def power_off(self) -> None:
        for machine in self.machines.values():
            machine.power_off()

    def load(self, images: Path) -> None:
        """Import the output of `docker save` on each machine, as `kind load` does."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda machine: machine.ctr("images", "import", str(images)), self.machines.values()))

    def _create_disks(self) -> None:
        """Offer volumes that belong to root and aren't empty, like new disks, in the default storage class."""
        default = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        manual = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        assert self.api("POST", "/apis/storage.k8s.io/v1/storageclasses", {"metadata": default, **manual})
        for name, machine in self.machines.items():
            here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [name]}]}
            for number in range(_DISKS_PER_MACHINE):
                (machine.var_lib / f"disk{number}/lost+found").mkdir(mode=0o700, parents=True)
                spec = {
                    "storageClassName": "disks",
                    "capacity": {"storage": "1Gi"},
                    "accessModes": ["ReadWriteOnce"],
                    "local": {"path": f"/var/lib/disk{number}"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
                }
                volume = {"metadata": {"name": f"{name}-disk{number}"}, "spec": spec}
                assert self.api("POST", "/api/v1/persistentvolumes", volume)


class Machine:
    """
    A Kubernetes node, which `kubernetes_machine.sh` runs.

    Attributes:
        var_lib: Its /var/lib, with images and volumes. It is in memory, and survives `power_off` but not this process.
    """

    def __init__(self, cluster: Cluster, number: int, plugins: Path) -> None:
        self.name = f"n{number}"
        self.address = f"10.88.{number}.2"
        self.directory = cluster.directory / self.name
        self._cluster = cluster
        self._gateway = f"10.88.{number}.1"
        self._pod_subnet = f"10.89.{number}.0/24"
        self._process: subprocess.Popen[bytes] | None = None
        self._pid = ""
        self._configure(plugins)
        self._mounts = subprocess.Popen(
            ["unshare", "--mount", "sh", "-ec", "mount -t tmpfs -o mode=755 tmpfs lib; echo mounted; cat"],
            cwd=self.directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._mounts.stdout.readline()
        self.var_lib = Path(f"/proc/{self._mounts.pid}/cwd/lib")

    def boot(self) -> None:
        script = Path(__file__).with_name("kubernetes_machine.sh")
        cgroup = f"pydrm-{self.name}-{secrets.token_hex(4)}"
        with (self.directory / "boot.log").open("ab") as log:
            # In a session of its own, it outlives a signal to our process group, and can clean up.
            self._process = subprocess.Popen(
                ["nsenter", f"--target={self._mounts.pid}", "--mount", "--wd", script, "run", cgroup],
                env=self._cluster.environment | {"NAME": self.name, "ADDRESS": self.address},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
            )
        self._pid = self._process.stdout.readline().decode().strip()
        assert self._pid, (self.directory / "boot.log").read_text()
        self._cluster.network.run(f"""
            ip link add {self.name} up type veth peer name eth0 netns {self._pid}
            ip address add {self._gateway}/24 dev {self.name}
            ip route add {self._pod_subnet} via {self.address}
            nsenter --target {self._pid} --net sh -ec '
                echo 1 > /proc/sys/net/ipv4/ip_forward
                ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0
                ip route add default via {self._gateway}'
        """)

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            node = self._cluster.api("GET", f"/api/v1/nodes/{self.name}")
            return node is not None and not node["spec"].get("taints")

        logs = [self.directory / f"{name}.log" for name in ("boot", "containerd", "kubelet")]
        eventually(is_ready, lambda: "\n".join(log.read_text()[-1500:] for log in logs if log.exists()))

    def power_off(self) -> None:
        """Kill all its processes at once. Unlike a power cut, this closes their connections and loses no writes."""
        if self._process is None:
            return
        process, self._process = self._process, None
        with contextlib.ExitStack() as stack:
            # The network must outlive the pods, or the third party would still count their connections.
            with contextlib.suppress(OSError):
                stack.enter_context(open(f"/proc/{self._pid}/ns/net", "rb"))
            process.communicate()
            self._cluster.network.run(f"ip link delete {self.name} || true")

    def close(self) -> None:
        self.power_off()
        self._mounts.communicate()

    def ctr(self, *arguments: str) -> None:
        """Run containerd's client."""
        command = ["nsenter", "--target", self._pid, "--mount", "--pid", "ctr", "--namespace=k8s.io", *arguments]
        done = subprocess.run(command, env=self._cluster.environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    def _configure(self, plugins: Path) -> None:
        addresses = {"type": "host-local", "subnet": self._pod_subnet}
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [HOST],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "featureGates": {"KubeletInUserNamespace": True},
            "failCgroupV1": False,
            "failSwapOn": False,
            "oomScoreAdj": 0,
            "makeIPTablesUtilChains": False,
            "volumePluginDir": "/var/lib/kubelet/flex",
            # A nearly full disk must not remove images or evict pods.
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "10Mi"},
        }
        proxy = {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "clientConnection": {"kubeconfig": self._cluster.environment["KUBECONFIG"]},
            "mode": "nftables",
            "clusterCIDR": "10.89.0.0/16",
            # Zero leaves the kernel's settings as they are.
            "oomScoreAdj": 0,
            "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        }
        containerd = f"""
            version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{SANDBOX_IMAGE}"
            restrict_oom_score_adj = true
            disable_apparmor = true
            disable_hugetlb_controller = true
            cni = {{bin_dir = "{plugins}", conf_dir = "{self.directory}/cni"}}
        """
        for name in ("cni", "lib", "log"):
            (self.directory / name).mkdir(parents=True)
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
        for name, content in (("cni/pods.conflist", network), ("kubelet.json", kubelet), ("kube-proxy.json", proxy)):
            (self.directory / name).write_text(json.dumps(content))
        (self.directory / "containerd.toml").write_text(containerd)
