"""Stands in for the kubelet: runs the API server's pods as processes, probes them, and reports their status.

Each node has a network namespace. Volumes are folders, whose paths replace the mount paths in arguments and variables.
The caller must have network and mount namespaces of its own.
"""

import base64
import contextlib
import re
import signal
import ssl
import subprocess
import urllib.request
from pathlib import Path

import harness
from kubernetes import CORE, ApiError

DOCKERFILE = Path(__file__).resolve().parents[3] / "deploy/Dockerfile"
POD_INDEX = "apps.kubernetes.io/pod-index"


def pod_address(index):
    return f"10.91.0.{index}"


def create_network(folder, name, count):
    """The clients' Service leads to the first pod."""
    hosts = ["127.0.0.1 localhost", f"{pod_address(1)} {name}.default.svc.cluster.local"]
    commands = ["mount -n -t tmpfs none /run", "ip link set lo up", "ip link add pods up type bridge"]
    commands += [f"ip address add {pod_address(254)}/24 dev pods", "mount -n --bind hosts /etc/hosts"]
    for index in range(1, count + 1):
        hosts.append(f"{pod_address(index)} {name}-{index}.{name}-nodes.default.svc.cluster.local")
        commands += [
            f"ip netns add pod{index}",
            f"ip link add pod{index} up master pods type veth peer eth0 netns pod{index}",
            f"ip -n pod{index} address add {pod_address(index)}/24 dev eth0",
            f"ip -n pod{index} link set eth0 up",
            f"ip -n pod{index} link set lo up",
        ]
    (folder / "hosts").write_text("\n".join(hosts) + "\n")
    for command in commands:
        program, *arguments = command.split()
        subprocess.run([harness.installed(program), *arguments], cwd=folder, check=True)


def passes_probe(container, index, probe):
    """Like the kubelet, it has no token and verifies no certificate."""
    target = container[probe]["httpGet"]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == target["port"])
    url = f"{target['scheme'].lower()}://{pod_address(index)}:{port}{target['path']}"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with urllib.request.urlopen(url, timeout=container[probe]["timeoutSeconds"], context=context):
            return True
    except OSError:
        return False


class PodRunner:
    def __init__(self, sandbox, api, path):
        self.sandbox, self.api, self.path = sandbox, api, path
        # By the pod's uid.
        self.processes = {}
        # The variables of each pod, by its name.
        self.environments = {}

    def secret(self, name):
        data = self.api.call("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def wait_for(self, what, condition):
        """Pods start, stop and change their status only during this call."""

        def attempt():
            self.sync()
            return condition()

        return harness.wait_for(what, attempt, timeout_s=300, interval_s=0.5)

    def sync(self):
        pods = {pod["metadata"]["uid"]: pod for pod in self.api.list(f"{CORE}/pods")}
        for uid in self.processes.keys() - pods.keys():
            self.processes.pop(uid).stop(signal.SIGTERM)
        for uid, pod in pods.items():
            if uid not in self.processes:
                self.processes[uid] = self.start(pod)
            patch = {"metadata": {"uid": uid}, "status": self.supervise(pod, self.processes[uid])}
            # A controller may have deleted the pod.
            with contextlib.suppress(ApiError):
                self.api.call("PATCH", f"{CORE}/pods/{pod['metadata']['name']}/status", patch)

    def supervise(self, pod, process):
        """Restarts a node that has exited, and returns the pod's status."""
        code = process.popen.poll()
        if pod["spec"]["restartPolicy"] == "Never":
            return {"phase": {None: "Running", 0: "Succeeded"}.get(code, "Failed")}
        assert code != 2, f"{pod['metadata']['name']} refuses its settings"
        if code is not None:
            process.restart()
        container, index = pod["spec"]["containers"][0], pod["metadata"]["labels"][POD_INDEX]
        is_ready = all(passes_probe(container, index, f"{it}Probe") for it in ("startup", "readiness", "liveness"))
        return {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}

    def start(self, pod):
        (container,) = pod["spec"]["containers"]
        index = pod["metadata"]["labels"].get(POD_INDEX)
        volumes = {volume["name"]: self.create_volume(pod, volume) for volume in pod["spec"]["volumes"]}
        mounts = {mount["mountPath"]: str(volumes[mount["name"]]) for mount in container["volumeMounts"]}
        environment = {"PATH": self.path}

        def expand(text):
            text = re.sub("|".join(mounts), lambda path: mounts[path[0]], text)
            return re.sub(r"\$\((\w+)\)", lambda name: environment.get(name[1], name[0]), text)

        for pair in re.search("^ENV (.*)", DOCKERFILE.read_text(), re.MULTILINE)[1].split():
            environment.update([expand(pair).split("=")])
        for source in container.get("envFrom", []):
            environment |= self.secret(source["secretRef"]["name"])
        for variable in container["env"]:
            assert "value" in variable or POD_INDEX in variable["valueFrom"]["fieldRef"]["fieldPath"]
            environment[variable["name"]] = expand(variable.get("value", index))
        command = [*container.get("command", ["flotilla"]), *map(expand, container["args"])]
        if index:
            # In place of the cgroup from which a node reads its limit.
            limit = int(container["resources"]["limits"]["memory"].removesuffix("Gi")) << 30
            command = ["nsenter", f"--net=/run/netns/pod{index}", *command, f"--set=memory_bytes_max={limit}"]
        self.environments[pod["metadata"]["name"]] = environment
        return self.sandbox.start(*command, env=environment)

    def create_volume(self, pod, volume):
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        folder = self.sandbox.folder / (claim or f"{pod['metadata']['uid']}-{volume['name']}")
        folder.mkdir(exist_ok=True)
        if "configMap" in volume:
            for name, text in self.api.call("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")["data"].items():
                (folder / name).write_text(text)
        for source in volume.get("projected", {}).get("sources", []):
            secret = self.secret(source["secret"]["name"])
            for item in source["secret"]["items"]:
                (folder / item["path"]).write_text(secret[item["key"]])
                (folder / item["path"]).chmod(volume["projected"]["defaultMode"])
        return folder
