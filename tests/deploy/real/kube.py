"""A Kubernetes cluster of test machines, with local volumes."""

import json
import secrets
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path

from images import PAUSE_IMAGE
from machine import TOOLS, Machine, booted, eventually

COREFILE = """.:53 {
  kubernetes cluster.local {
    kubeconfig admin.conf test
    ttl 30
  }
  cache 30
}
"""
STORAGE_CLASS = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
"""
CONTROL_NUMBER = 100


@dataclass(frozen=True)
class Network:
    """The address ranges of a cluster. The machine with the number N has the Nth address and the Nth range of pods."""

    machines: str
    pods: str
    services: str

    def address(self, n: int = CONTROL_NUMBER) -> str:
        return str(ip_network(self.machines)[n])

    def interface(self, n: int = CONTROL_NUMBER) -> str:
        return f"{self.address(n)}/{ip_network(self.machines).prefixlen}"

    def pods_of(self, n: int) -> str:
        return str(list(ip_network(self.pods).subnets(prefixlen_diff=8))[n])


# Ranges that are reserved for documentation and tests.
IPV4 = Network("192.0.2.0/24", "198.18.0.0/16", "198.19.0.0/24")
IPV6 = Network("2001:db8::/64", "2001:db8:1::/56", "2001:db8:2::/112")


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def proxy_command(control: Machine, network: Network, n: int) -> str:
    return f"""kube-proxy --kubeconfig {control.env["KUBECONFIG"]} --proxy-mode nftables --cluster-cidr {network.pods} \
        --bind-address {network.address(n)} --conntrack-max-per-core 0 --oom-score-adj 0"""


def start_control_plane(control: Machine, network: Network) -> None:
    address = network.address()
    url = f"https://{url_host(address)}:6443"
    control.run(f"""
        ip link add br0 type bridge
        ip address add {network.interface()} dev br0
        ip link set br0 up
        ip route add {network.services} dev br0
        openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.crt -subj /CN=api \
          -addext subjectAltName=IP:{address}
    """)
    token = secrets.token_hex()
    (control.home / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    (control.home / "Corefile").write_text(COREFILE)
    control.env["KUBECONFIG"] = str(control.home / "admin.conf")
    control.run(f"""
        kubectl config set-cluster test --server {url} --certificate-authority api.crt
        kubectl config set-credentials admin --token {token}
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
    """)

    control.start("etcd --data-dir /run/etcd")
    control.start(f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {address} \
        --service-cluster-ip-range {network.services} --tls-cert-file api.crt --tls-private-key-file api.key \
        --token-auth-file tokens.csv --authorization-mode RBAC --service-account-issuer {url} \
        --service-account-key-file api.key --service-account-signing-key-file api.key \
        --kubelet-preferred-address-types InternalIP \
        --kubelet-client-certificate api.crt --kubelet-client-key api.key""")
    eventually(lambda: control.run("kubectl get --raw /readyz"))

    options = "--kubeconfig admin.conf --leader-elect=false --secure-port 0"
    control.start(f"kube-scheduler {options}")
    control.start(f"""kube-controller-manager {options} --service-account-private-key-file api.key \
        --root-ca-file api.crt --flex-volume-plugin-dir /run/flex""")
    control.start("coredns")
    control.start(proxy_command(control, network, CONTROL_NUMBER))
    control.run("kubectl apply -f -", STORAGE_CLASS)
    # The chart must work at the strictest level.
    control.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")


def connect_worker(control: Machine, worker: Machine, network: Network, n: int, count: int) -> None:
    link = f"ip link add v{n} netns {control.pid} type veth peer name eth0 netns {worker.pid}"
    subprocess.run(["nsenter", "--target", str(control.pid), "--net", *link.split()], check=True)
    control.run(f"ip link set v{n} master br0 up; ip route add {network.pods_of(n)} via {network.address(n)}")
    worker.run(f"ip address add {network.interface(n)} dev eth0; ip link set eth0 up")
    worker.run(f"ip route add {network.services} dev eth0")
    for other in set(range(1, count + 1)) - {n}:
        worker.run(f"ip route add {network.pods_of(other)} via {network.address(other)}")


def start_kubelet(control: Machine, worker: Machine, network: Network, n: int, images: Path) -> None:
    addresses = {"type": "host-local", "subnet": network.pods_of(n)}
    bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
    (worker.home / "pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
    (worker.home / "containerd.toml").write_text(f"""
        version = 2
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        disable_hugetlb_controller = true
        cni = {{ bin_dir = "{TOOLS}/kubernetes/lib/cni", conf_dir = "{worker.home}" }}
    """)
    worker.start("containerd --config containerd.toml")
    eventually(lambda: worker.run(f"ctr --namespace k8s.io images import {images}"))

    (worker.home / "kubelet.yaml").write_text(f"""
        apiVersion: kubelet.config.k8s.io/v1beta1
        kind: KubeletConfiguration
        authentication: {{ webhook: {{ enabled: false }}, x509: {{ clientCAFile: {control.home}/api.crt }} }}
        authorization: {{ mode: AlwaysAllow }}
        clusterDNS: ["{network.address()}"]
        clusterDomain: cluster.local
        resolvConf: ""
        oomScoreAdj: 0
        maxOpenFiles: 20000
        makeIPTablesUtilChains: false
        imageGCHighThresholdPercent: 100
        evictionHard: {{ memory.available: 100Mi }}
        volumePluginDir: /run/flex
    """)
    kubeconfig = control.env["KUBECONFIG"]
    worker.start(f"kubelet --kubeconfig {kubeconfig} --config kubelet.yaml --node-ip {network.address(n)}")
    worker.start(proxy_command(control, network, n))


def add_volume(control: Machine, worker: Machine, name: str) -> None:
    """Add a `local` volume, because Kubernetes does not apply `fsGroup` to a `hostPath`."""
    worker.run(f"mkdir /opt/{name}")
    volume = f"""
        apiVersion: v1
        kind: PersistentVolume
        metadata: {{ name: {worker.name}-{name} }}
        spec:
          capacity: {{ storage: 20Gi }}
          accessModes: [ReadWriteOnce]
          storageClassName: local
          local: {{ path: /opt/{name} }}
          nodeAffinity:
            required:
              nodeSelectorTerms:
                - matchExpressions: [{{ key: kubernetes.io/hostname, operator: In, values: [{worker.name}] }}]
    """
    control.run("kubectl apply -f -", volume)


@contextmanager
def kubernetes(
    control: Machine, count: int, images: list[str], network: Network = IPV4
) -> Iterator[dict[str, Machine]]:
    """Start a cluster whose clients run on `control`. Yields the workers by name."""
    archive = control.home / "images.tar"
    control.run(f"podman save --multi-image-archive --output {archive} {PAUSE_IMAGE} {' '.join(images)}")
    start_control_plane(control, network)

    def start_worker(n: int, worker: Machine) -> None:
        connect_worker(control, worker, network, n, count)
        start_kubelet(control, worker, network, n, archive)
        for name in "abcde":
            add_volume(control, worker, name)
        eventually(lambda: control.run(f"kubectl wait --for condition=Ready node/{worker.name}"))

    with ExitStack() as cleanup:
        numbers = range(1, count + 1)
        workers = [cleanup.enter_context(booted(control.folder.with_name(f"worker-{n}"))) for n in numbers]
        with ThreadPoolExecutor() as pool:
            list(pool.map(start_worker, numbers, workers))
        yield {worker.name: worker for worker in workers}
