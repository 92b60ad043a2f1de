"""A real control plane of Kubernetes, with a stand-in for the kubelet that runs the pods with containers.py.

Call containers.enter() first: the ports are fixed. The stand-in has volumes, variables, init containers, readiness
probes and graceful deletion. It has no liveness probes, resource limits, read-only root, seccomp or network policies.
Host names and node ports are fixed by the test.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import signal
import ssl
import tempfile
import threading
import time
import urllib.error
import urllib.request

import certificates
import containers
import harness

PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]
HOST = f"{containers.NETWORK}1"
SERVER = f"https://{HOST}:6443"
TOKEN = "administrator"
CONTROLLERS = (
    "statefulset,disruption,job,endpointslice,garbagecollector,persistentvolume-binder,pvc-protection,"
    "root-ca-cert-publisher"
)


def fetch(request, context):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with opener.open(request, timeout=harness.WAIT_S) as response:
        return response.read()


def is_ready(pod):
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))


class ControlPlane:
    def __init__(self, folder):
        self.folder, self.processes = folder, []
        self.ca = certificates.Authority(f"{folder}/kubernetes-ca")
        self.context = self.ca.context()
        self.kubeconfig = f"{folder}/kubeconfig"

    def _spawn(self, command):
        words = command.split()
        with open(f"{self.folder}/{words[0]}.out", "wb") as log:
            self.processes.append(harness.spawn(words, stdout=log, stderr=log, cwd=self.folder))

    def _responds(self):
        with contextlib.suppress(OSError):
            return self.call("GET", "/api/v1/namespaces/default/services/kubernetes")
        return None

    def start(self):
        self.ca.node(1, HOST)
        with open(f"{self.folder}/tokens", "w", encoding="ascii") as file:
            file.write(f"{TOKEN},admin,1,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": self.ca.file}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        with open(self.kubeconfig, "w", encoding="utf-8") as file:
            json.dump(config, file)

        key = "kubernetes-ca/node-1.key"
        self._spawn(f"etcd --data-dir {tempfile.mkdtemp(dir=containers.RUN)}")
        self._spawn(
            f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {HOST} "
            f"--tls-cert-file kubernetes-ca/node-1.pem --tls-private-key-file {key} --token-auth-file tokens "
            f"--service-account-key-file kubernetes-ca/node-1.pem --service-account-signing-key-file {key} "
            "--service-account-issuer test --authorization-mode RBAC --service-cluster-ip-range 10.98.0.0/24 "
            "--disable-admission-plugins TaintNodesByCondition"
        )
        harness.until("the API server responds", self._responds)

        common = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        self._spawn(f"kube-scheduler {common}")
        self._spawn(f"kube-controller-manager {common} --controllers {CONTROLLERS} --root-ca-file kubernetes-ca/ca.pem")

    def call(self, method, path, body=None):
        """The parsed response, or None if the object does not exist."""
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
        request = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
        try:
            return json.loads(fetch(request, self.context))
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return None
            raise OSError(f"{method} {path}: {error.read().decode()}") from None

    def create(self, path, name, labels=None, **fields):
        assert self.call("POST", path, {"metadata": {"name": name, "labels": labels}, **fields}), path

    def close(self):
        for process in self.processes:
            process.kill()
            process.wait()
            harness._running.pop(process.pid, None)


def field(pod, reference):
    """A value of the downward API."""
    value = {**pod, "status": {"hostIP": HOST}}
    for key in re.findall(r"[\w/]+", reference["fieldRef"]["fieldPath"]):
        value = value[key]
    return value


def expand(text, variables):
    return re.sub(r"\$(\$)|\$\((\w+)\)", lambda match: match[1] or variables.get(match[2], match[0]), text)


class Pod:
    """A pod that the stand-in has accepted. Its containers run one after the other in `container`."""

    def __init__(self, pod, container, volumes):
        self.uid, self.container, self.volumes = pod["metadata"]["uid"], container, volumes
        self.remaining = pod["spec"].get("initContainers", []) + pod["spec"]["containers"]
        self.running = self.stopping = self.was_ready = False
        self.failed_probes = self.next_probe = 0

    def start(self, pod):
        spec = self.remaining[0]
        variables = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": "6443"}
        for item in spec["env"]:
            source = item.get("valueFrom")
            variables[item["name"]] = field(pod, source) if source else expand(item["value"], variables)

        mounts = [f"{self.volumes[mount['name']]}:{mount['mountPath']}" for mount in spec["volumeMounts"]]
        self.container.service.update(environment=variables, volumes=mounts)
        self.container.command = [expand(word, variables) for word in spec["command"]]
        self.container.start()
        self.running = True

    def stop(self, number):
        if self.running and (pid := self.container._pid()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
            self.stopping = True

    def probe(self, address):
        probe = self.remaining[0].get("readinessProbe")
        if not probe or not self.running:
            return False

        url = "{scheme}://{0}:{port}{path}".format(address, **probe["httpGet"])
        if time.monotonic() >= self.next_probe:
            self.next_probe = time.monotonic() + probe["periodSeconds"]
            try:
                fetch(url, ssl._create_unverified_context())
                self.was_ready, self.failed_probes = True, 0
            except (OSError, http.client.HTTPException):
                self.failed_probes += 1

        return self.was_ready and self.failed_probes < probe["failureThreshold"]


class Kubelet(threading.Thread):
    """Runs the pods of a namespace, each in the container of `project` that has its name, or that of its Job.

    The names in `down` are killed and not started. `stops` has an item for each deletion of a ready pod: its name, and
    the set of other pods that were up."""

    def __init__(self, plane, namespace, project):
        super().__init__(daemon=True)
        self.plane, self.project, self.path = plane, project, f"/api/v1/namespaces/{namespace}"
        self.pods, self.down, self.stops = {}, set(), []
        self.ended = threading.Event()

    def _get(self, path):
        return self.plane.call("GET", f"{self.path}/{path}")

    def _files(self, pod, source):
        if "projected" in source:
            return {k: v for part in source["projected"]["sources"] for k, v in self._files(pod, part).items()}
        if "downwardAPI" in source:
            return {item["path"]: field(pod, item) for item in source["downwardAPI"]["items"]}
        if "configMap" in source:
            return harness.until("the ConfigMap", lambda: self._get(f"configmaps/{source['configMap']['name']}"))[
                "data"
            ]
        if "serviceAccountToken" in source:
            path = f"{self.path}/serviceaccounts/{pod['spec']['serviceAccountName']}/token"
            token = self.plane.call("POST", path, {"spec": {}})["status"]["token"]
            return {source["serviceAccountToken"]["path"]: token}
        if "secret" in source:
            data = self._get(f"secrets/{source['secret']['secretName']}")["data"]
            items = source["secret"].get("items") or [{"key": key, "path": key} for key in data]
            return {item["path"]: base64.b64decode(data[item["key"]]).decode() for item in items}
        return {}

    def _volume(self, pod, volume):
        """Its folder, with the owners, modes and symbolic links that a kubelet gives it."""
        claim = volume.get("persistentVolumeClaim")
        owner = self._get(f"persistentvolumeclaims/{claim['claimName']}") if claim else pod
        folder = f"{self.project.folder}/volumes/{owner['metadata']['uid']}-{volume['name']}"
        os.makedirs(folder, exist_ok=True)
        os.chown(folder, 0, pod["spec"]["securityContext"]["fsGroup"])
        os.chmod(folder, 0o2775 if claim else 0o3777)

        for name, text in self._files(pod, volume).items():
            os.makedirs(f"{folder}/..data", exist_ok=True)
            with open(f"{folder}/..data/{name}", "w", encoding="utf-8") as file:
                file.write(text)
            os.chmod(file.name, volume.get("secret", {}).get("defaultMode", 0o644))
            os.symlink(f"..data/{name}", f"{folder}/{name}")
        return folder

    def _report(self, pod, phase, ready=False, **more):
        if (phase, ready) != (pod["status"]["phase"], is_ready(pod)):
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
            status = {"phase": phase, "conditions": [condition], **more}
            self.plane.call("PATCH", f"{self.path}/pods/{pod['metadata']['name']}/status", {"status": status})

    def _terminate(self, pod, name, state):
        if state and state.running:
            if state.was_ready and is_ready(pod) and not state.stopping:
                up = {other for other, p in self.pods.items() if p.was_ready and not p.stopping}
                self.stops.append((name, up - {name}))
            if not (state.stopping and state.was_ready):  # a process that starts may have no handler yet
                state.stop(signal.SIGTERM)
            return

        if state:
            del self.pods[name]
        self.plane.call("DELETE", f"{self.path}/pods/{pod['metadata']['name']}?gracePeriodSeconds=0")

    def _sync(self, pod):
        name = pod["metadata"]["labels"].get("job-name", pod["metadata"]["name"])
        state = self.pods.get(name)
        if state and state.uid != pod["metadata"]["uid"]:
            return  # an earlier pod of the Job still has the container

        if state and state.running and state.container.process.poll() is not None:
            status = state.container.wait()
            state.running = state.stopping = state.was_ready = False
            if status == 0 and len(state.remaining) > 1:
                state.remaining.pop(0)
            elif pod["spec"]["restartPolicy"] == "Never":
                del self.pods[name]
                self._report(pod, "Failed" if status else "Succeeded")
                return

        if "deletionTimestamp" in pod["metadata"]:
            self._terminate(pod, name, state)
            return
        if pod["status"]["phase"] in ("Failed", "Succeeded"):
            return

        if not state:
            volumes = {volume["name"]: self._volume(pod, volume) for volume in pod["spec"]["volumes"]}
            state = self.pods[name] = Pod(pod, self.project[name], volumes)
        if name in self.down:
            state.stop(signal.SIGKILL)
        elif not state.running:
            state.start(pod)

        address = f"{containers.NETWORK}{state.container.number}"
        self._report(pod, "Running", state.probe(address), podIP=address)

    def run(self):
        while not self.ended.wait(0.5):
            for pod in self._get("pods?fieldSelector=spec.nodeName!=")["items"]:
                self._sync(pod)

    def close(self):
        self.ended.set()
        self.join()
