#!/usr/bin/env tests/python
"""The Helm chart: what it renders, and the steps of docs/guides/kubernetes.md against a real control plane."""

import base64
import concurrent.futures
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import unittest

import confluent_kafka
import yaml

import certificates
import containers
import harness
import kube
import shipped_plugins

CHART = os.path.join(harness.ROOT, "deploy/helm/streamit")
DOMAIN = "streamit.shop.svc.cluster.local"
SHOP = "/api/v1/namespaces/shop"
PODS = [f"streamit-{n}" for n in range(5)]
PARTITIONS = 10
SERVICES = {"schemaRegistry": {"enabled": True}, "httpRecords": {"enabled": True}, "mqtt": {"enabled": True}}
HOOK = {"url": "http://127.0.0.1:1/hook?a=1&b=2", "topics": "orders"}
SECURE = {
    "tls": {"secretName": "tls"},
    "auth": {
        "secretName": "users",
        "users": {"shop": [{"allow": ["read", "write"], "topics": ["orders*"], "groups": ["shop"]}]},
    },
    "zones": {"enabled": True},
    "external": {"enabled": True, "host": "localhost"},
    "monitoring": {"enabled": True},
    **SERVICES,
}


def needs(*programs):
    missing = [program for program in programs if not shutil.which(program)]
    return unittest.skipIf(missing, f"not on PATH: {', '.join(missing)}")


def text_of(path):
    return harness.read(os.path.join(harness.ROOT, path)).decode()


@needs("helm")
class ChartCase(harness.TestCase):
    chart = CHART

    def use_parent(self, *aliases):
        """From now on, use a chart that has ours as a dependency under each of these names."""
        self.chart = self.path("parent")
        shutil.copytree(CHART, f"{self.chart}/charts/streamit", dirs_exist_ok=True)
        needed = [{"name": "streamit", "version": "*", "alias": a, "condition": f"{a}.enabled"} for a in aliases]
        with open(f"{self.chart}/Chart.yaml", "w", encoding="ascii") as file:
            json.dump({"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": needed}, file)

    def helm(self, *words, values=None):
        command = ["helm", *words, "--namespace", "shop"]
        if values is not None:
            command += ["streamit", self.chart, "--values", "-"]
        env = {"PATH": os.environ["PATH"], "HOME": self.folder, "KUBECONFIG": self.path("kubeconfig")}
        return subprocess.run(command, input=json.dumps(values), env=env, capture_output=True, text=True, check=False)


class Rendered(ChartCase):
    def render(self, **values):
        done = self.helm("template", values=values)
        self.assertEqual(done.returncode, 0, done.stderr)
        parts = [part for part in yaml.safe_load_all(done.stdout) if part]
        objects = {(part["kind"], part["metadata"]["name"]): part for part in parts}
        self.assertEqual(len(objects), len(parts), "two objects have the same name")
        return objects

    def test_dependencies_have_their_own_names_and_pods(self):
        self.use_parent("streamit", "auditLog", "unused")
        objects = self.render(streamit={**SECURE, "enabled": True}, auditLog=SECURE, unused={"enabled": False})
        selectors = {name: part["spec"]["selector"] for (kind, name), part in objects.items() if kind == "StatefulSet"}
        self.assertEqual(sorted(selectors), ["streamit-auditlog", "streamit-streamit"])
        self.assertNotEqual(*selectors.values())

        for (kind, name), part in objects.items():
            self.assertRegex(name, "streamit-(streamit|auditlog)")
            self.assertEqual(part["metadata"].get("namespace"), None if kind.startswith("Cluster") else "shop")

    def test_an_override_reaches_every_name(self):
        self.assertIn(("StatefulSet", "streamit-log"), self.render(nameOverride="log"))
        text = json.dumps(list(self.render(**SECURE, fullnameOverride="log").values()))
        self.assertIn("log-2.log:8081", text)
        self.assertEqual(
            re.findall(r"streamit-(?:[12]\b(?!\.\d)|rollout|bootstrap|monitoring)|streamit\.shop", text), []
        )

    def test_immutable_fields_are_those_of_version_0_4(self):
        alone = self.render()
        self.use_parent("log")
        dependency = self.render(log={"fullnameOverride": "streamit"})
        self.assertEqual(alone.keys(), dependency.keys())

        labels = {"name": "streamit", "instance": "streamit", "component": "node"}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
        for objects in (alone, dependency):
            spec = objects["StatefulSet", "streamit"]["spec"]
            self.assertEqual(spec["selector"]["matchLabels"], {f"app.kubernetes.io/{k}": v for k, v in labels.items()})
            self.assertEqual((spec["serviceName"], spec["podManagementPolicy"]), ("streamit", "Parallel"))
            self.assertEqual(spec["volumeClaimTemplates"], [{"metadata": {"name": "data"}, "spec": claim}])

    def test_global_values_are_defaults(self):
        self.use_parent("a", "b")
        shared = {"imageRegistry": "example.com", "imagePullSecrets": ["shared"], "other": 1}
        own = {"image": "example.org/streamit:1", "imagePullSecrets": [{"name": "own"}]}
        objects = self.render(**{"global": shared, "b": own})

        for alias, image, secret in [("a", "example.com/streamit:latest", "shared"), ("b", own["image"], "own")]:
            for key in [("StatefulSet", f"streamit-{alias}"), ("Job", f"streamit-{alias}-rollout")]:
                pod = objects[key]["spec"]["template"]["spec"]
                self.assertEqual((pod["containers"][0]["image"], pod["imagePullSecrets"]), (image, [{"name": secret}]))

    @needs("kustomize")
    def test_kustomize_sets_the_namespace(self):
        def build(folder, **kustomization):
            os.makedirs(self.path(folder), exist_ok=True)
            with open(self.path(f"{folder}/kustomization.yaml"), "w", encoding="ascii") as file:
                json.dump(kustomization, file)
            text = subprocess.check_output(["kustomize", "build", "--enable-helm", self.path(folder)])
            return {(part["kind"], part["metadata"]["name"]): part for part in yaml.safe_load_all(text)}

        shutil.copytree(CHART, self.path("base/charts/streamit"))
        chart = {"name": "streamit", "releaseName": "streamit", "namespace": "shop", "valuesInline": SECURE}
        objects = build("base", helmCharts=[chart])
        self.assertEqual(objects["StatefulSet", "streamit"], self.render(**SECURE)["StatefulSet", "streamit"])

        with open(self.path("base/rendered.yaml"), "w", encoding="utf-8") as file:
            yaml.safe_dump_all(self.render().values(), file)
        self.assertNotIn("shop", str(build("base", resources=["rendered.yaml"], namespace="other")))

    def test_no_probe_restarts_a_pod_that_waits_for_a_manual_start(self):
        self.assertIn("livenessProbe", str(self.render()))
        self.assertNotIn("livenessProbe", str(self.render(manualStart=True)))

    def test_the_version_is_that_of_the_project(self):
        version = yaml.safe_load(text_of(f"{CHART}/Chart.yaml"))["version"]
        self.assertIn(f"project(streamit VERSION {version} ", text_of("CMakeLists.txt"))

    def test_the_examples_of_the_guide(self):
        values = yaml.safe_load("".join(re.findall(r"```yaml\n(.*?)```", text_of("docs/guides/kubernetes.md"), re.S)))
        service = self.render(**values)["Service", "streamit-2-external"]
        self.assertIn("kafka-2.example.com", service["metadata"]["annotations"].values())

    def test_a_node_accepts_options_of_each_type(self):
        objects = self.render(
            config={
                "node": {"data_dir": self.path("data"), "log_levels": ["broker=debug"], "memory_bytes_max": 2**33},
                "broker": {
                    "follower_reads": False,
                    "retention_ms": "3d",
                    "rack": 'a"<\\',
                    "quotas": [{"client_id": "a", "controller_mutation_rate": 5}],
                },
                "plugins": {"second": {"file": "transport_kafka.so", "port": 0}},
                "topics": [{"name": "a", "partitions": 6, "config": ["cleanup.policy=compact"]}, {"name": "b"}],
            },
            **SERVICES,
            tieredStorage={"enabled": True, "endpoint": "https://localhost", "bucket": "records", "secretName": "s3"},
        )
        config = objects["StatefulSet", "streamit"]["spec"]["template"]["metadata"]["annotations"]["streamit/config"]
        for line in (
            "memory_bytes_max = 8589934592L;",
            "follower_reads = false;",
            "port = 0L;",
            "partitions = 6L;",
            "objects_s3: {",
        ):
            self.assertIn(line, config)

        with open(self.path("credentials"), "w", encoding="ascii") as file:
            file.write("aws_access_key_id = a\naws_secret_access_key = b\n")
        self.assert_accepted(config.replace("/mnt/s3", self.folder))

    def assert_accepted(self, config):
        with open(self.path("streamit.cfg"), "w", encoding="utf-8") as file:
            file.write(config)
        env = {**os.environ, "NODE_ID": "1", "PEER_HOST": "streamit-0.streamit", "CLIENT_HOST": "localhost"}
        subprocess.run([harness.DAEMON, "--config", file.name, "--check"], env=env, check=True)

    def test_a_key_without_entries_is_an_empty_map(self):
        empty = self.render(
            config=None, podLabels=None, auth={"users": None}, monitoring={"enabled": True, "labels": None}
        )
        self.assertEqual(empty, self.render(monitoring={"enabled": True}))

    def test_mistakes_are_refused(self):
        for values, text in [
            ({"replica": 3}, "replica"),
            ({"fullnameOverride": "a" * 51}, "at most 50"),
            ({"replicas": 0}, "replicas"),
            ({"replicas": None}, "replicas"),
            ({"tls": {"secretName": "tls", "mode": None}}, "mode"),
            ({"storage": {"size": "500m"}}, "size"),
            ({"config": {"broker": {"retention_bytes": 2**63 - 1}}}, "in quotes"),
            ({"config": {"node": {"node_id": 1}}}, "node_id"),
            ({"config": {"plugins": {"transport_kafka": {"port": 9093}}}}, "transport_kafka.port"),
            ({"tls": {"secret": "tls"}}, "secret"),
            ({"config": {"broker": {"retention_ms": 0.5}}}, "retention_ms"),
            ({"auth": {"secretName": "users"}}, "needs tls.secretName"),
            ({"auth": {"users": {"shop": []}}}, "needs auth.secretName"),
            ({**SECURE, "auth": {"secretName": "users", "users": {"a;b": []}}}, "a;b"),
            ({"external": {"enabled": True, "type": "LoadBalancer"}}, "set external.host"),
            ({"external": {"enabled": True}}, "external.allowAnonymous"),
            ({"external": {"enabled": True}, "tls": {"secretName": "tls"}}, "external.allowAnonymous"),
            ({**SECURE, "config": {"plugins": {"auth_acl": {"anonymous": "allow"}}}}, "opens the external port"),
            ({"tieredStorage": {"enabled": True}}, "tieredStorage.endpoint"),
            ({"httpForwarder": {"topics": "orders"}}, "needs url and topics"),
            ({"httpForwarder": {**HOOK, "secretKeys": ["secret"]}}, "needs httpForwarder.secretName"),
            ({"httpForwarder": {**HOOK, "secretName": "hook", "secretKeys": ["token"]}}, "secretKeys"),
            ({"httpForwarder": {**HOOK, "secretName": "hook", "secretKeys": ["url"]}}, "also comes from the Secret"),
        ]:
            done = self.helm("template", values=values)
            self.assertNotEqual(done.returncode, 0, values)
            self.assertIn(text, done.stderr)

    def test_an_external_port_needs_users_or_consent(self):
        inner = {"anonymous": "allow", "anonymous_listeners": ["transport_kafka"]}
        for values in (
            {"external": {"enabled": True, "allowAnonymous": True}},
            {**SECURE, "config": {"plugins": {"auth_acl": inner}}},
        ):
            self.assertIn(("Service", "streamit-0-external"), self.render(**values))

    def test_prometheus_gets_our_alerts_and_each_pod_once(self):
        objects = self.render(**SECURE)
        alerts = yaml.safe_load(text_of("deploy/prometheus/alerts.yml"))
        self.assertEqual(objects["PrometheusRule", "streamit"]["spec"], alerts)

        monitor = objects["ServiceMonitor", "streamit"]["spec"]
        wanted = monitor["selector"]["matchLabels"].items()
        selected = [key for key, part in objects.items() if wanted <= part["metadata"]["labels"].items()]
        self.assertEqual([name for kind, name in selected if kind == "Service"], ["streamit"])
        self.assertIn({"targetLabel": "job", "replacement": "streamit"}, monitor["endpoints"][0]["relabelings"])

    def test_the_registry_http_and_mqtt_are_one_value_each(self):
        clients = [{"podSelector": {"matchLabels": {"team": "shop"}}}]
        default = self.render()
        self.assertEqual(self.render(**dict.fromkeys(SERVICES)), default, "as after --reuse-values")

        for value, listener, number, accepts_both in [
            ("schemaRegistry", "registry_http", 8085, False),
            ("httpRecords", "records_http", 8086, False),
            ("mqtt", "mqtt_tcp", 1883, True),
        ]:
            self.assertNotRegex(str(default), rf"\b{number}\b|{listener}")

            enabled = {value: {"enabled": True}}
            objects = self.render(**enabled, tls=SECURE["tls"], networkPolicy={"clients": clients})
            rules = objects["NetworkPolicy", "streamit"]["spec"]["ingress"]
            self.assertEqual([rule["from"] for rule in rules if {"port": number} in rule.get("ports", [])], [clients])

            pod = objects["StatefulSet", "streamit"]["spec"]["template"]
            (port,) = [
                row for row in objects["Service", "streamit-bootstrap"]["spec"]["ports"] if row["port"] == number
            ]
            self.assertIn({"name": port["targetPort"], "containerPort": number}, pod["spec"]["containers"][0]["ports"])
            self.assertRegex(pod["metadata"]["annotations"]["streamit/config"], listener + ': {[^}]*tls = "require"')

            accepting = self.render(**enabled, tls={"secretName": "tls", "mode": "accept"})
            self.assertEqual(bool(re.search(listener + ": {[^}]*tls", str(accepting))), accepts_both)

    def test_the_http_forwarder_is_one_value_with_secrets_in_files(self):
        self.assertNotIn("forwarder", str(self.render()))
        self.assertEqual(self.render(httpForwarder=None), self.render(), "as after --reuse-values")
        self.assertNotIn("/mnt/forwarder", str(self.render(httpForwarder=HOOK)))

        secrets = {"credentials": "shop:password", "secret": "whsec_" + "A" * 32}
        options = {**HOOK, "batch": "lines", "batch_bytes_max": 2**20, "filter": 'total > 490 and shop = "a"'}
        objects = self.render(
            httpForwarder={**options, "secretName": "hook", "secretKeys": list(secrets)},
            config={"node": {"data_dir": self.path("data")}},
        )
        self.assertEqual(objects["NetworkPolicy", "streamit"]["spec"]["policyTypes"], ["Ingress"])

        pod = objects["StatefulSet", "streamit"]["spec"]["template"]
        (volume,) = [row for row in pod["spec"]["volumes"] if row.get("secret", {}).get("secretName") == "hook"]
        mounts = {row["name"]: row["mountPath"] for row in pod["spec"]["containers"][0]["volumeMounts"]}
        for item in volume["secret"]["items"]:
            with open(self.path(item["path"]), "w", encoding="ascii") as file:
                file.write(secrets[item["key"]])

        config = pod["metadata"]["annotations"]["streamit/config"].replace(mounts[volume["name"]], self.folder)
        config = self.mount_options(objects, config)
        for line in "batch_bytes_max = 1048576L;", f'secret = "file:{self.folder}/secret";':
            self.assertIn(line, config)
        self.assert_accepted(config)

    def mount_options(self, objects, config):
        """Write the chart's own Secret into files, and return the configuration that refers to them."""
        for key, value in objects["Secret", "streamit-options"]["data"].items():
            with open(self.path(key), "wb") as file:
                file.write(base64.b64decode(value))
        return config.replace("/mnt/options", self.folder)

    def test_secret_options_are_only_in_a_secret(self):
        def render(secret, **others):
            hook = {"url": f"https://localhost:1/{secret}", "topics": "orders"}
            sasl = f"security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username=a\nsasl.password={secret}"
            site = {"to": "localhost:1", "site": "a", "topics": "orders", "properties": sasl}
            plugins = {
                "second": {**hook, "file": "forwarder_http.so", "headers": f"A: {secret}\nB: b"},
                "forwarder_kafka": {**site, "registry": "https://localhost:1", "registry_credentials": f"a:{secret}"},
            }
            config = {"node": {"data_dir": self.path("data")}, "plugins": {**plugins, **others}}
            objects = self.render(httpForwarder={**hook, "credentials": f"shop:{secret}"}, config=config)
            self.assertNotIn(secret, str(objects))
            return objects, objects["StatefulSet", "streamit"]["spec"]["template"]

        objects, pod = render("HIDDEN")
        self.assertIn("streamit-options", [row.get("secret", {}).get("secretName") for row in pod["spec"]["volumes"]])
        self.assert_accepted(self.mount_options(objects, pod["metadata"]["annotations"]["streamit/config"]))
        self.assertEqual(harness.read(self.path("second.headers")), b"A: HIDDEN\nB: b")

        self.assertEqual(render("HIDDEN")[1], pod)
        self.assertNotEqual(render("ROTATED")[1], pod, "a new secret must replace the pods")
        render("HIDDEN", own={"api_key": "HIDDEN", "database": "postgres://a:HIDDEN@b/c"})
        self.assertNotIn(("Secret", "streamit-options"), self.render(**SECURE))

    @needs("jq")
    def test_the_job_removes_only_the_rules_that_it_has_added(self):
        command = [harness.CLI, "--json", "dev", "--interactive", "--kafka-port=0", "--user=admin:secret"]
        dev = harness.spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.addCleanup(dev.communicate)
        env = {
            **os.environ,
            "NAMESPACE": "shop",
            "NAME": "streamit",
            **json.loads(dev.stdout.readline())["environment"],
        }
        env["PATH"] = f"{os.path.dirname(harness.CLI)}:{env['PATH']}"

        def upgrade(**users):
            job = self.render(tls=SECURE["tls"], auth={"secretName": "users", "users": users})[
                "Job", "streamit-rollout"
            ]
            script = job["spec"]["template"]["spec"]["containers"][0]["command"][-1]
            script = script[script.rindex("#!/bin/bash") :].replace("/tmp/", "./").replace("/mnt/auth/", "./")
            api = "set -euo pipefail; api() { if (($# == 1)); then cat stored; else cp record.json stored; fi; }\n"
            subprocess.run(["bash", "-c", api + script], cwd=self.folder, env=env, check=True)
            listed = json.loads(subprocess.check_output(["streamit", "--json", "acl", "list"], env=env))["acls"]
            return sorted(" ".join(rule.values()).strip() for rule in listed)

        for name, text in ("stored", "{}"), ("shop", "password of shop"):
            with open(self.path(name), "w", encoding="ascii") as file:
                file.write(text)

        kept = {"allow": ["read"], "topics": ["orders*"]}
        dropped = [{"allow": ["describe"], "cluster": True}, {"deny": ["write"], "transactionalIds": ["a b"]}]
        self.assertEqual(len(upgrade(shop=[{**kept, "groups": ["g"]}, *dropped])), 4)

        subprocess.run("streamit acl add --principal shop --deny all --topic pay".split(), env=env, check=True)
        own = "User:shop deny all topic pay"
        self.assertEqual(upgrade(shop=[kept]), ["User:shop allow read topic orders*", own])
        self.assertEqual(upgrade(), [own])

    def test_the_peer_port_is_closed_to_others(self):
        rules = self.render()["NetworkPolicy", "streamit"]["spec"]["ingress"]
        public = {port["port"] for rule in rules if not rule["from"] for port in rule["ports"]}
        self.assertEqual(public, {8080, 9090, 9092})


class Load(threading.Thread):
    """Produces the numbers 0, 1, ... from outside of Kubernetes."""

    def __init__(self, ca):
        super().__init__(daemon=True)
        self.settings = {
            "bootstrap.servers": "localhost:31090,localhost:31091,localhost:31092",
            "broker.address.family": "v4",
            "security.protocol": "sasl_ssl",
            "ssl.ca.location": ca.file,
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "shop",
            "sasl.password": "password of shop",
            "reconnect.backoff.max.ms": 1000,
            "log_level": 0,
        }
        self.sent, self.reports, self.ended = 0, [], threading.Event()

    def run(self):
        producer = confluent_kafka.Producer({**self.settings, "enable.idempotence": True, "message.timeout.ms": 0})
        while not self.ended.wait(0.05):
            for partition in range(PARTITIONS):
                producer.produce("orders", str(self.sent), partition=partition, on_delivery=self._report)
                self.sent += 1
            producer.poll(0)
        producer.flush(harness.WAIT_S)

    def _report(self, error, _message):
        self.reports.append(error)

    def wait_progress(self):
        goal = self.sent + PARTITIONS
        harness.until("records are acknowledged", lambda: len(self.reports) >= goal)

    def read(self):
        """The numbers in each partition."""
        consumer = confluent_kafka.Consumer({**self.settings, "group.id": "shop", "enable.auto.commit": False})
        consumer.assign([confluent_kafka.TopicPartition("orders", partition, 0) for partition in range(PARTITIONS)])
        found = [[] for _ in range(PARTITIONS)]

        def has_all():
            for message in consumer.consume(10000, 0.5):
                assert not message.error(), message.error()
                found[message.partition()].append(int(message.value()))
            return sum(map(len, found)) >= self.sent

        harness.until("all records are read", has_all)
        consumer.close()
        return found


@needs("curl", "jq", *kube.PROGRAMS)
@unittest.skipIf(containers.missing(), f"containers need {containers.missing()}")
class Installed(ChartCase):
    def setUp(self):
        super().setUp()
        self.plane = kube.ControlPlane(self.folder)
        self.addCleanup(self.plane.close)
        self.plane.start()
        self.create_machines()
        self.create_namespace()

        services = {
            pod: {"alias": f"{pod}.streamit {pod}.{DOMAIN}", "ports": [f"{31090 + n}:9094"]}
            for n, pod in enumerate(PODS)
        }
        self.project = containers.Project(self.folder, {**services, "streamit-rollout": {"ports": []}})
        self.addCleanup(self.project.close)
        self.kubelet = kube.Kubelet(self.plane, "shop", self.project)
        self.kubelet.start()
        self.addCleanup(self.kubelet.close)
        self.values = {**SECURE, "minReadySeconds": 1}

    def tearDown(self):
        if self._failed():
            for container in self.project.containers.values():
                if container.process:
                    print(f"---- log of {container.name}\n{container.log_text()[-3000:]}", file=sys.stderr)

    def create_machines(self):
        """Zone a has more machines, so a pod on each machine is not enough for a pod in each zone."""
        for n, zone in enumerate("aaaabc"):
            labels = {"kubernetes.io/hostname": f"machine{n}", "topology.kubernetes.io/zone": zone}
            capacity = {"cpu": "8", "memory": "32Gi", "pods": "10"}
            self.plane.create("/api/v1/nodes", f"machine{n}", labels, status={"capacity": capacity})

        for n in range(7):
            spec = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
            self.plane.create("/api/v1/persistentvolumes", f"disk{n}", spec=spec)

    def create_namespace(self):
        self.plane.create("/api/v1/namespaces", "shop", {"pod-security.kubernetes.io/enforce": "restricted"})
        passwords = {user: f"password of {user}" for user in ("admin", "shop", "prometheus")}
        self.plane.create(f"{SHOP}/secrets", "users", stringData=passwords)

        self.ca = certificates.Authority(self.path("ca"))
        pair = self.ca.custom("pods", "/O=shop", f"subjectAltName=DNS:*.{DOMAIN},DNS:localhost")
        files = {"tls.crt": text_of(pair.certificate), "tls.key": text_of(pair.key), "ca.crt": text_of(self.ca.file)}
        self.plane.create(f"{SHOP}/secrets", "tls", stringData=files)

        # These kinds of the Prometheus Operator accept any content here.
        group = "monitoring.coreos.com"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        for kind in ("ServiceMonitor", "PrometheusRule"):
            names = {"kind": kind, "plural": f"{kind.lower()}s"}
            spec = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
            path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
            self.plane.create(path, f"{names['plural']}.{group}", spec=spec)
        harness.until(
            "both kinds exist",
            lambda: len((self.plane.call("GET", f"/apis/{group}/v1") or {}).get("resources", [])) == 2,
        )

    def upgrade(self, **values):
        self.values.update(values)
        done = self.helm("upgrade", "--install", values=self.values)
        self.assertEqual(done.returncode, 0, done.stderr)

    def execute(self, name, *words):
        """As `kubectl exec`. Returns the exit status and the output."""
        pod = self.project[name]
        return pod.run(*(f"{key}={value}" for key, value in pod.service["environment"].items()), *map(str, words))

    def streamit(self, *words, check=True):
        status, output = self.execute(PODS[0], "streamit", *words)
        if check:
            self.assertEqual(status, 0, output)
        return output if status == 0 else None

    def settled(self, count):
        """Wait until the cluster has that many nodes, and all replicas are in place. Returns the nodes."""

        def nodes():
            cluster = json.loads(self.streamit("--json", "cluster", "describe", check=False) or "null")
            if not cluster or any(cluster["partitions"][key] for key in ("offline", "under_replicated", "moving")):
                return None
            return len(cluster["nodes"]) == count and cluster["nodes"]

        return harness.until(f"{count} nodes are in sync", nodes)

    def pods(self):
        pods = self.plane.call("GET", f"{SHOP}/pods?labelSelector=app.kubernetes.io/component=node")["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}

    def wait_endpoints(self, pods, service="streamit-bootstrap"):
        path = "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name=" + service

        def ready():
            endpoints = [e for part in self.plane.call("GET", path)["items"] for e in part["endpoints"] or []]
            return sorted(e["targetRef"]["name"] for e in endpoints if e["conditions"]["ready"])

        harness.until(lambda: f"{service} has {pods}, not {ready()}", lambda: ready() == pods)

    def wait_rollout_is_blocked(self):
        def count():
            return self.project["streamit-rollout"].log_text().rpartition("replacing")[2].count("waiting: 2 of 3")

        goal = count() + 3
        harness.until("the rollout keeps waiting", lambda: count() >= goal)

    def roll_out(self):
        before = self.pods()
        self.upgrade(image="streamit:next", config={"broker": {"default_partitions": 7}})
        self.assertFalse(before.items() & self.pods().items())

        self.streamit("topic", "create", "other")
        self.assertEqual(len(json.loads(self.streamit("--json", "topic", "describe", "other"))["partitions"]), 7)

    def roll_out_with_a_pod_down(self):
        before = self.pods()
        self.kubelet.down = {PODS[0]}
        self.wait_endpoints(PODS[1:3])
        self.wait_endpoints(PODS[:3], "streamit")

        with concurrent.futures.ThreadPoolExecutor() as pool:
            upgrade = pool.submit(self.upgrade, podAnnotations={"restart": "1"})
            harness.until("a pod is replaced", lambda: self.pods() != before)
            self.wait_rollout_is_blocked()
            during = self.pods()
            self.kubelet.down = set()
            upgrade.result()

        self.assertEqual([pod for pod in before if during.get(pod) == before[pod]], PODS[1:3])
        self.assertFalse(before.items() & self.pods().items())

    def roll_back_a_wrong_option(self):
        before = self.pods()
        done = self.helm("upgrade", "--timeout", "10s", values={**self.values, "config": {"broker": {"wrong": 1}}})
        self.assertIn("post-upgrade", done.stderr)
        harness.until("a pod is replaced", lambda: self.pods() != before)
        self.wait_rollout_is_blocked()

        done = self.helm("rollback", "streamit")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(len(before.items() & self.pods().items()), 2)

    def scale_out(self):
        before = self.pods()
        self.upgrade(replicas=5)
        self.assertLess(before.items(), self.pods().items(), "scaling restarts no pod")
        self.wait_endpoints(PODS[4:], "streamit-4-external")

        self.settled(5)
        self.streamit("topic", "reassign", "--balance")
        harness.until("each node has replicas", lambda: all(node["replicas"] for node in self.settled(5)))

    def scale_in(self):
        self.assertIn("streamit node remove", self.helm("upgrade", values={**self.values, "replicas": 3}).stderr)

        for node in (5, 4):
            self.streamit("node", "remove", node)
            self.settled(node - 1)
        self.wait_endpoints(PODS[:3])
        self.upgrade(replicas=3)

        for pod in PODS[3:]:
            claim = f"{SHOP}/persistentvolumeclaims/data-{pod}"
            self.assertTrue(self.plane.call("DELETE", claim))
            harness.until("the volume is deleted", lambda: not self.plane.call("GET", claim))

    def start_after_all_pods_were_down(self):
        before = self.pods()
        self.kubelet.down = set(PODS)
        self.wait_endpoints([])
        for pod in PODS:
            self.plane.call("DELETE", f"{SHOP}/pods/{pod}")
        harness.until("all pods are new", lambda: len(self.pods().items() - before.items()) == len(PODS))

        self.kubelet.down = set()
        self.wait_endpoints(PODS)

    def test_the_registry_http_mqtt_and_the_forwarder_work(self):
        self.values = {"minReadySeconds": 1, **SERVICES}
        plugins = {"forwarder_kafka": shipped_plugins.forwarder()}
        self.upgrade(config={"plugins": plugins}, httpForwarder=shipped_plugins.http_forwarder(8086))
        _, output = self.execute(PODS[0], *shipped_plugins.command([8085, 8086, 1883]))
        self.assertIn(shipped_plugins.PASSED, output)

    def test_a_default_cluster_is_secured_in_two_upgrades(self):
        self.values = {"minReadySeconds": 1}
        self.upgrade()
        self.streamit("topic", "create", "orders")

        anonymous = {"plugins": {"auth_acl": {"anonymous": "allow"}}}
        self.upgrade(tls={**SECURE["tls"], "mode": "accept"}, auth=SECURE["auth"], config=anonymous)
        self.assertEqual(self.project[PODS[0]].run("streamit", "topic", "list")[0], 0)

        fewer = {"shop": [{"allow": ["read"], "topics": ["orders*"]}]}
        self.upgrade(tls=SECURE["tls"], config={}, auth={**SECURE["auth"], "users": fewer})
        self.assertEqual(len(json.loads(self.streamit("--json", "acl", "list"))["acls"]), 1)
        self.assertIn("TLS", self.project[PODS[0]].run("streamit", "topic", "list")[1])
        self.assertIn("orders", self.streamit("topic", "list"))

    def test_a_dependency_keeps_the_name_under_which_it_runs(self):
        sets = "/apis/apps/v1/namespaces/shop/statefulsets"

        def upgrade(**values):
            done = self.helm("upgrade", "--install", "--no-hooks", values=values)
            self.assertEqual(done.returncode, 0, done.stderr)
            return [item["metadata"]["name"] for item in self.plane.call("GET", sets)["items"]]

        # Version 0.4 has the bare name, and no annotation.
        self.kubelet.close()
        self.use_parent("log")
        upgrade(log={"fullnameOverride": "streamit"})
        self.plane.call("PATCH", f"{sets}/streamit", {"metadata": {"annotations": {"streamit/chart": None}}})
        self.assertEqual(upgrade(), ["streamit"])

        self.use_parent("log", "audit")
        self.assertEqual(upgrade(), ["streamit", "streamit-audit"])
        done = self.helm("upgrade", "--no-hooks", values={"audit": {"nameOverride": "other"}})
        self.assertIn("set fullnameOverride to streamit-audit", done.stderr)

    def test_the_recovery_of_the_guide(self):
        self.upgrade()
        self.streamit("topic", "create", "orders", "--partitions", PARTITIONS)
        load = Load(self.ca)
        load.start()
        self.addCleanup(load.ended.set)
        load.wait_progress()
        load.ended.set()
        load.join()
        old_id = json.loads(self.streamit("--json", "cluster", "describe"))["cluster_id"]

        self.kubelet.down = set(PODS[1:])
        self.upgrade(manualStart=True)
        self.plane.call("DELETE", f"{SHOP}/persistentvolumeclaims/data-{PODS[2]}")
        for pod in PODS[:3]:
            self.plane.call("DELETE", f"{SHOP}/pods/{pod}")
        self.kubelet.down = set()
        harness.until("all pods wait", lambda: all("manualStart" in self.project[pod].log_text() for pod in PODS[:3]))

        section = text_of("docs/guides/kubernetes.md").partition("## Recover")[2]
        for pod, command in re.findall(r"kubectl -n shop exec (\S+) -- (.*)", section):
            status, output = self.execute(pod, *command.split())
            self.assertEqual(status, 0, output)
            if command.startswith("touch"):
                harness.until(f"{pod} responds", lambda: self.execute(pod, "streamit", "cluster", "describe")[0] == 0)
        self.wait_endpoints(PODS[:3])

        self.upgrade(manualStart=False)
        self.settled(3)
        self.assertNotEqual(json.loads(self.streamit("--json", "cluster", "describe"))["cluster_id"], old_id)
        self.assertEqual(sorted(sum(load.read(), [])), list(range(load.sent)))

    def test_no_record_is_lost(self):
        self.upgrade()
        self.assertEqual(sorted(node["rack"] for node in self.settled(3)), ["a", "b", "c"])
        self.assertIn("User:prometheus", self.streamit("acl", "list"))
        self.streamit("topic", "create", "orders", "--partitions", PARTITIONS)

        load = Load(self.ca)
        load.start()
        self.addCleanup(load.ended.set)
        load.wait_progress()
        for step in (
            self.roll_out,
            self.roll_out_with_a_pod_down,
            self.roll_back_a_wrong_option,
            self.scale_out,
            self.scale_in,
            self.scale_out,
            self.start_after_all_pods_were_down,
        ):
            print(f"{step.__name__}, after {load.sent} records", flush=True)
            step()
            load.wait_progress()
        load.ended.set()
        load.join()

        self.assertEqual({len(up) for _, up in self.kubelet.stops}, {2}, self.kubelet.stops)
        self.assertEqual((len(load.reports), [error for error in load.reports if error]), (load.sent, []))
        for partition, numbers in enumerate(load.read()):
            self.assertTrue(numbers == list(range(partition, load.sent, PARTITIONS)), f"partition {partition} differs")


if __name__ == "__main__":
    if not containers.missing():
        containers.enter()
    harness.main()
