"""Installs the Helm chart at a real API server, and runs its pods: helm.py FLOTILLA KUBERNETES_FOLDER HELM_FOLDER

Kubernetes' own controllers create the pods. No kubelet runs: see pod_runner.py. HELM_FOLDER has helm and kubectl.
FLOTILLA_FULL_ROUNDS=1 also shrinks the cluster, rolls out a setting and installs with existing secrets.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import harness
from kubernetes import BINARY, CORE, IS_FULL, PROGRAMS, ApiServer
from pod_runner import PodRunner, create_network, pod_address
from servers import start_etcd

CHART = Path(__file__).resolve().parents[3] / "deploy/helm/flotilla"
NAME = "orders-flotilla"
STATEFUL_SET = f"/apis/apps/v1/namespaces/default/statefulsets/{NAME}"
VALUES = {
    "services": {
        "redis": {"enabled": True, "port": 6380},
        "s3": {"enabled": True},
        "kafka": {"enabled": True},
        "dns": {"enabled": True, "public": True},
        "balancer": {"enabled": True, "public": True, "listeners": {"tcp1": {"port": 5432}}},
    },
    "externalService": {"ports": {"balancer": 80, "dns-udp": 53}},
    "settings": {"chunks.reserve_bytes": 16 << 20, "spread_groups": False},
    "backup": {"enabled": True, "existingClaim": "backups", "environmentSecret": "backup"},
}


class ChartSandbox(harness.Sandbox):
    def start_kubernetes(self):
        create_network(self.folder, NAME, 5)
        (self.folder / "flotilla").symlink_to(BINARY)
        (self.folder / "values.json").write_text(json.dumps(VALUES))
        path = f"{self.folder}:{Path(sys.argv[3]).resolve()}:{os.environ['PATH']}"
        self.environment = {"PATH": path, "HOME": str(self.folder), "KUBECONFIG": "kubeconfig"}
        etcd = start_etcd(self)
        self.shell("flotilla cert api own=127.0.0.1; flotilla cert clients own=127.0.0.1")
        self.api = ApiServer(self, f"--etcd-servers=http://{etcd}")
        self.pods = PodRunner(self, self.api, path)
        self.shell(f"""
            kubectl config set-cluster it --server=https://127.0.0.1:{self.api.port} --certificate-authority=api/authority.pem
            kubectl config set-credentials it --token=secret
            kubectl config set-context it --cluster=it --user=it
            kubectl config use-context it
        """)
        flags = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false"]
        flags.append("--controllers=statefulset,job,serviceaccount,disruption,garbagecollector,pvc-protection")
        self.start(PROGRAMS / "kube-controller-manager", *flags)
        self.api.retry("GET", f"{CORE}/serviceaccounts/default")
        self.api.call("PATCH", CORE, {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})

    def shell(self, script, succeeds=True, environment=None, runs_pods=False):
        """Returns all that it prints."""
        with (self.folder / "output").open("w+") as output:
            options = {"env": environment or self.environment, "stdout": output, "stderr": output}
            process = self.start("bash", "-eo", "pipefail", "-c", script, **options).popen
            if runs_pods:
                self.pods.wait_for(script, lambda: process.poll() is not None)
            code = process.wait(300)
            output.seek(0)
            text = output.read()
        assert (code == 0) == succeeds, f"{script} exited with {code}: {text}"
        return text

    def helm(self, flags="", succeeds=True):
        command = f"helm upgrade --install orders '{CHART}' --values values.json {flags}"
        return self.shell(command, succeeds, runs_pods=True)

    def in_pod(self, index, script, succeeds=True):
        return self.shell(script, succeeds, self.pods.environments[f"{NAME}-{index}"])

    def await_rollout(self, replicas):
        def is_done():
            found = self.api.call("GET", STATEFUL_SET)
            counts = {found["status"].get(it) for it in ("replicas", "readyReplicas", "updatedReplicas")}
            return counts == {replicas} and found["status"]["observedGeneration"] == found["metadata"]["generation"]

        self.pods.wait_for(f"{replicas} pods are ready", is_done)

    def secrets(self):
        return [self.pods.secret(f"{NAME}-{suffix}") for suffix in ("token", "authority", "tls")]

    def running_processes(self):
        return [process.popen for process in self.pods.processes.values() if process.popen.poll() is None]

    def count_in_log(self, text):
        return (self.folder / "log").read_text(errors="replace").count(text)


def check_values(sandbox):
    """Wrong values are named, and the API server knows every field of the chart and of the plain manifests."""
    template = f"helm template orders '{CHART}' --set tls.existingSecret=own"
    for value, message in {
        "replicas=2": "replicas",
        "replica=5": "replica",
        "resources.limits.memory=null": "memory",
        "services.reddis.enabled=true": "services.reddis is no service",
        "services.web.enabled=true": "services.web.public=true",
        "externalService.ports.peer=7201": "no open port",
        "settings.members=none": "the chart sets it",
        "backup.enabled=true": "one destination",
        "restorePoints.enabled=true": "one destination",
    }.items():
        assert message in sandbox.shell(f"{template} --set {value}", succeeds=False), value
    # `helm upgrade --reuse-values` omits the defaults that the installed chart lacks.
    sandbox.shell(f"{template} --set services.etcd.enabled=true,tls.clientAuthorities=null")
    without_key = "tls.clientAuthorities.etcd.existingSecret=own,tls.clientAuthorities.etcd.key=null"
    assert '"ca.crt", path: etcd-client-' in sandbox.shell(f"{template} --set {without_key}")
    options = "backup.existingClaim=,backup.s3Url=s3://backups/orders,backup.tokenSecret=own,bootstrap=false"
    options += ",persistence.storageClass=fast,nodeSelector.disk=ssd,imagePullSecrets[0].name=own"
    options += ",services.balancer.mode=redirect,services.balancer.listeners.https.port=8443"
    options += ",services.etcd.enabled=true,tls.clientAuthorities.etcd.existingSecret=own"
    options += ",services.zookeeper.enabled=true"
    validate = "kubectl create --dry-run=server --validate=strict --warnings-as-errors -f"
    sandbox.shell(f"helm lint --strict '{CHART}'; {validate} '{CHART}/../../kubernetes'")
    sandbox.shell(f"{template} --values values.json --set '{options}' | tee rendered | {validate} -")
    rendered = (sandbox.folder / "rendered").read_text()
    assert "listen=0.0.0.0:8080/redirect,https=0.0.0.0:8443,tcp1=0.0.0.0:5432" in rendered
    assert "members =" not in rendered
    assert "etcd.client_authority=/etc/flotilla/etcd-client-authority.pem" in rendered
    assert "path: etcd-client-authority.pem" in rendered
    assert "zookeeper.client_authority" not in rendered
    assert f'image: "flotilla:{sandbox.shell("flotilla --version").split()[1]}"' in rendered


def check_install(sandbox):
    """The nodes form a cluster that requires a token, and listen on the ports of the Service."""
    sandbox.helm()
    sandbox.await_rollout(3)
    sandbox.shell(f"kubectl wait job/{NAME}-create-1 --for=condition=Complete --timeout=2m", runs_pods=True)
    assert "it has the recovery key" in sandbox.in_pod(1, "flotilla cluster create")
    sandbox.in_pod(1, "flotilla kv put greeting hello")
    assert "token" in sandbox.in_pod(1, "env -u FLOTILLA_TOKEN_FILE flotilla kv get greeting", succeeds=False)
    ports = {port["port"] for port in sandbox.api.call("GET", f"{CORE}/services/{NAME}")["spec"]["ports"]}
    assert ports == {7101, 6380, 9000, 9092, 8600, 8080, 5432}
    for port in ports:
        socket.create_connection((pod_address(2), port)).close()


def check_notes(sandbox):
    """The notes lead to an application's Secret, on a machine that does not know the pods' names."""
    commands = re.findall("^  (.*)", sandbox.shell("helm get notes orders"), re.MULTILINE)
    script = "\n".join(command for command in commands if "port-forward" not in command)
    (sandbox.folder / "laptop-hosts").write_text(f"{pod_address(2)} localhost\n")
    (sandbox.folder / "notes").write_text("mount -n --bind laptop-hosts /etc/hosts\n" + script.replace("17101", "7101"))
    sandbox.shell("unshare --mount bash -eo pipefail notes")
    assert f"@{NAME}.default.svc.cluster.local:6380/" in sandbox.pods.secret("shop")["REDIS_URL"]


def check_growth(sandbox):
    """Raising `replicas` adds members, and leaves the running pods and the secrets alone."""
    secrets, processes = sandbox.secrets(), sandbox.running_processes()
    sandbox.helm("--set replicas=5")
    sandbox.await_rollout(5)
    assert [process.poll() for process in processes] == [None] * 3
    assert sandbox.secrets() == secrets
    assert sandbox.api.call("GET", f"{CORE}/configmaps/{NAME}-create")["data"] == {"allowed": "false"}
    assert "hello" in sandbox.in_pod(5, "flotilla kv get greeting")
    sandbox.in_pod(1, "flotilla node show n4; flotilla node show n5")
    budget = f"pdb/{NAME} --timeout=2m --for=jsonpath={{.status.desiredHealthy}}=4"
    sandbox.shell(f"kubectl wait {budget}", runs_pods=True)


def check_backup(sandbox):
    """The CronJob's pod writes a whole, encrypted backup."""
    passphrase = "FLOTILLA_BACKUP_PASSPHRASE=a-passphrase-for-this-test"
    sandbox.shell(f"kubectl create secret generic backup --from-literal {passphrase}")
    sandbox.shell(f"kubectl create job first --from cronjob/{NAME}-backup")
    sandbox.shell("kubectl wait job/first --for=condition=Complete --timeout=4m", runs_pods=True)
    sandbox.shell(f"{passphrase} flotilla backup check backups/{NAME}/2*")


def check_shrink_refusal(sandbox):
    """Neither an upgrade nor a rollback takes away the pod of a member."""
    assert "shrink-check" in sandbox.helm("--set replicas=4", succeeds=False)
    assert "shrink-check" in sandbox.shell("helm rollback orders 1", succeeds=False, runs_pods=True)
    assert sandbox.count_in_log("n5 is still a member") == 2
    assert sandbox.api.call("GET", STATEFUL_SET)["spec"]["replicas"] == 5
    # Helm leaves a refused rollback pending.
    sandbox.shell("helm rollback orders 2", runs_pods=True)


def check_empty_volumes(sandbox):
    """The founders found no second cluster, even if all have empty volumes and the other nodes are silent."""
    silent = sandbox.running_processes()
    for process in silent:
        process.send_signal(signal.SIGSTOP)
    founders = []
    for index in (1, 2, 3):
        pod = sandbox.api.call("GET", f"{CORE}/pods/{NAME}-{index}")
        sandbox.pods.processes[pod["metadata"]["uid"]].stop()
        claim = next(volume for volume in pod["spec"]["volumes"] if volume["name"] == "data")
        claim["persistentVolumeClaim"]["claimName"] = pod["metadata"]["uid"] = f"empty-{index}"
        founders.append(sandbox.pods.start(pod).popen)
    assert [founder.wait(harness.TIMEOUT_S) for founder in founders] == [1, 1, 1]
    for process in silent:
        process.send_signal(signal.SIGCONT)


def check_shrink_and_rollout(sandbox):
    """A deleted node's pod may go. A setting restarts the others, and a new name keeps the authority."""
    sandbox.pods.sync()
    sandbox.in_pod(1, "flotilla ready --timeout 2m; flotilla node drain n5 --wait; flotilla node delete n5")
    secrets, pods = sandbox.secrets(), sandbox.api.list(f"{CORE}/pods")
    processes = [sandbox.pods.processes[pod["metadata"]["uid"]] for pod in pods]
    sandbox.helm("--set 'replicas=4,settings.worker_threads=2,tls.extraNames={db.example.com}'")
    sandbox.await_rollout(4)
    assert all(process.popen.poll() is not None for process in processes)
    assert [old == new for old, new in zip(secrets, sandbox.secrets(), strict=True)] == [True, True, False]
    assert "hello" in sandbox.in_pod(1, "flotilla kv get greeting")


def check_replaced_volume(sandbox):
    """A founder that has lost its volume rejoins."""
    sandbox.in_pod(1, "flotilla node dead-after 10s")
    pod = sandbox.api.call("DELETE", f"{CORE}/pods/{NAME}-1")
    sandbox.pods.processes.pop(pod["metadata"]["uid"]).stop()
    shutil.rmtree(sandbox.folder / f"data-{NAME}-1")
    sandbox.shell(f"kubectl wait pod/{NAME}-1 --for=create --timeout=2m")
    sandbox.shell(f"kubectl wait pod/{NAME}-1 --for=condition=Ready --timeout=4m", runs_pods=True)
    assert "hello" in sandbox.in_pod(1, "flotilla kv get greeting")


def check_existing_secrets(sandbox):
    """Data and secrets outlive the release, and a new one starts with a secret in cert-manager's layout."""
    secrets = sandbox.secrets()
    sandbox.shell("helm uninstall orders --cascade foreground --wait", runs_pods=True)
    assert sandbox.secrets() == secrets
    sandbox.shell(f"""
        flotilla cert own 'node=*.{NAME}-nodes.default.svc.cluster.local,{NAME}.default.svc.cluster.local'
        kubectl create secret generic own --type kubernetes.io/tls \
            --from-file ca.crt=own/authority.pem,tls.crt=own/node.pem,tls.key=own/node-key.pem
        kubectl create secret generic admin --from-literal token={secrets[0]["first-token"]}
        kubectl delete secret {NAME}-token {NAME}-tls {NAME}-authority
    """)
    existing = "tls.existingSecret=own,firstToken.existingSecret=admin,firstToken.key=token"
    assert "would get no pod" in sandbox.helm(f"--set replicas=4,{existing}", succeeds=False)
    sandbox.shell(f"kubectl delete pvc data-{NAME}-5")
    sandbox.helm(f"--set replicas=4,bootstrap=false,{existing}")
    sandbox.await_rollout(4)
    assert "hello" in sandbox.in_pod(1, "flotilla kv get greeting")
    assert "would not accept a new one" in sandbox.helm("--set replicas=4", succeeds=False)


def main():
    checks = [check_values, check_install, check_notes, check_growth, check_backup, check_shrink_refusal]
    checks.append(check_empty_volumes)
    if IS_FULL:
        checks += [check_shrink_and_rollout, check_replaced_volume, check_existing_secrets]
    with ChartSandbox() as sandbox:
        sandbox.start_kubernetes()
        for check in checks:
            check(sandbox)
            print(f"helm: {check.__doc__}", flush=True)


if __name__ == "__main__":
    UNSHARE = ["unshare", "--map-root-user", "--net", "--mount"]
    if sys.argv[4:] == ["--isolated"]:
        main()
    elif subprocess.run([*UNSHARE, "true"], check=False).returncode == 0:
        os.execvpe("unshare", [*UNSHARE, sys.executable, *sys.argv, "--isolated"], os.environ | {"no_proxy": "*"})
    else:
        print("helm: skipped, because this user cannot create namespaces")
