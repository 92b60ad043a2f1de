#!/usr/bin/env tests/python
"""Profiles, --if-exists and --if-not-exists, and `doctor --bundle`, against nodes with TLS and users."""

import json
import os
import shlex
from concurrent.futures import ThreadPoolExecutor

import harness
import login_case
from login_case import PASSWORD
from registry_case import Api, instances

NOBODY = "127.0.0.1:1"


class Profiles(login_case.LoginCase):
    def run_cli(self, *args, status=0, **variables):
        """Run a command in a home folder of its own. `variables` are named without STREAMIT_."""
        env = {name: value for name, value in os.environ.items() if not name.startswith(("STREAMIT_", "XDG_"))}
        env.update({f"STREAMIT_{name}": value for name, value in variables.items()}, HOME=self.path("home"))
        return self.cli(None, *args, status=status, env=env)

    def use(self, servers):
        identity = ["--user", "admin", "--password-file", os.path.relpath(self.password_file)]
        self.run_cli("profile", "create", "prod", "--server", servers, "--tls-ca", self.ca.file, *identity)
        self.run_cli("profile", "use", "prod")

    def test_options_override_variables_and_variables_the_profile(self):
        node = self.start()
        self.prepare(node)
        self.use(node.server)

        def principal(*args, **variables):
            return self.run_cli("login", "--json", *args, **variables).json["principal"]

        self.assertEqual(principal(), "User:admin")
        self.assertEqual(principal("--server", node.server, SERVER=NOBODY), "User:admin")
        self.assertEqual(principal("--profile", "prod", PROFILE="other"), "User:admin")
        self.assertEqual(principal(USER="reader", PASSWORD=PASSWORD), "User:reader")
        self.assertEqual(principal("--user", "writer", USER="reader", PASSWORD=PASSWORD), "User:writer")
        self.assertIn("password is missing", self.run_cli("login", "--user", "reader", status=1).err)
        self.error(self.run_cli("login", PROFILE="other", status=1), "NOT_FOUND")
        self.error(self.run_cli("login", PROFILE="prod", PASSWORD="wrong-password", status=1), "UNAUTHENTICATED")

    def test_credentials_go_to_no_other_server(self):
        node = self.start(client_certificate="accept")  # it would accept the password and the certificate
        app = self.ca.client("app")
        self.use(NOBODY)

        # An address that only begins like the node's. `profile set` would refuse its port.
        path = self.path("home/.config/streamit/profiles.json")
        self.file(path, harness.read(path).decode().replace(NOBODY, f"{NOBODY},{node.server}0"))
        self.run_cli("profile", "set", "prod", "--tls-certificate", app.certificate, "--tls-key", app.key)

        command = ["user", "list", "--tls-ca", self.ca.file]
        for args, variables in [
            (["--server", node.server], {}),
            (["--server", f"{node.server},{NOBODY}"], {}),
            (["--server", node.server, "--profile", "prod"], {}),
            ([], {"SERVER": node.server}),
        ]:
            self.assertIn("error: UNAUTHENTICATED", self.run_cli(*command, *args, status=1, **variables).err)
        self.error(self.run_cli(*command, "--profile", "prod", SERVER=node.server, status=1), "INVALID_ARGUMENT")

        self.run_cli("profile", "set", "prod", "--server", node.server)
        self.run_cli(*command)
        self.run_cli("profile", "set", "prod", "--unset", "user", "--unset", "password-file")
        self.error(self.run_cli(*command, status=1), "PERMISSION_DENIED")
        self.run_cli(*command, USER="admin", PASSWORD=PASSWORD)

    def test_the_file(self):
        path = self.path("home/.config/streamit/profiles.json")
        self.use(NOBODY)
        self.run_cli("profile", "set", "prod", "--tls", PASSWORD=PASSWORD)
        self.run_cli("profile", "set", "prod", "--password-file", PASSWORD, status=1)
        for server in f"https://admin:{PASSWORD}@alpha:8080", "alpha:8080,beta:99999":
            self.error(self.run_cli("profile", "set", "prod", "--server", server, status=1), "INVALID_ARGUMENT")
        self.run_cli("profile", "create", "prod", "--server", "other:1", status=1)
        self.run_cli("profile", "create", "prod", "--server", "other:1", "--if-not-exists")

        options = self.run_cli("profile", "show", "--json").json["options"]
        self.assertEqual(options["server"], NOBODY)
        self.assertTrue(os.path.isabs(options["password-file"]))
        self.assertNotIn(PASSWORD, harness.read(path).decode())
        self.assertEqual(os.stat(path).st_mode & 0o777, 0o600)

        # The other tests do not see the profiles of their user.
        developer = {**os.environ, "XDG_CONFIG_HOME": self.path("home/.config")}
        self.assertEqual(self.cli(None, "profile", "list", "--json", env=developer).json, {"profiles": []})

        self.run_cli("profile", "use", "--none")
        self.error(self.run_cli("profile", "show", status=1), "NOT_FOUND")
        self.run_cli("profile", "delete", "prod")
        self.run_cli("profile", "delete", "prod", "--if-exists")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda name: self.run_cli("profile", "create", name, "--server", NOBODY), "abcd"))
        self.assertCountEqual([p["name"] for p in self.run_cli("profile", "list", "--json").json["profiles"]], "abcd")

        for text in "{", "[]", '{"current":"p","profiles":{"p":{"server":"a:1","tsl":true}}}':
            self.file(path, text)
            self.error(self.run_cli("topic", "list", status=1), "CONFIG")


class Repeating(login_case.LoginCase):
    def test_only_the_named_error_is_excused(self):
        node = self.start()
        self.prepare(node)

        for option, *command in [
            ("--if-not-exists", "topic", "create", "t"),
            ("--if-not-exists", "user", "create", "--new-password-file", self.password_file, "writer"),
            ("--if-exists", "topic", "delete", "no"),
            ("--if-exists", "topic", "delete-records", "--before", "end", "no"),
            ("--if-exists", "topic", "delete-records", "--before", "end", "--partition", "0", "no"),
            ("--if-exists", "group", "delete", "no"),
            ("--if-exists", "user", "delete", "no"),
        ]:
            with self.subTest(command=command):
                self.cli(node, *command, status=1)
                self.assertEqual(
                    self.cli(node, *command, option, "--json").json, {"name": command[-1], "skipped": True}
                )
                self.refused("PERMISSION_DENIED", node, *command, option, "--user", "reader")

        rules = ["--principal", "writer", "--topic", "t", "--json", "--allow"]
        self.cli(node, "acl", "add", *rules, "write", "--if-not-exists")
        for expected in ["write"], []:
            removed = self.cli(node, "acl", "remove", *rules, "read,write", "--if-exists").json["acls"]
            self.assertEqual([rule["operation"] for rule in removed], expected)
        self.cli(node, "quota", "remove", "--principal", "writer", "--if-exists")

    def test_a_node_that_is_not_in_the_cluster(self):
        cluster = self.cluster()
        for name in "STREAMIT_TLS_CA", "STREAMIT_USER":
            del os.environ[name]
        cluster.start()
        cluster.wait_formed()

        self.assertIn("error: NOT_FOUND", self.cli(cluster.servers, "node", "remove", "9", status=1).err)
        self.assertIn("skipped", self.cli(cluster.servers, "node", "remove", "9", "--if-exists").out)

    def test_several_topics_in_one_deletion(self):
        node = self.start()
        for name in "abcde":
            self.cli(node, "topic", "create", name, "--if-not-exists")

        result = self.cli(node, "topic", "delete", "a", "no", "b", "--json", status=1).json
        self.assertEqual(result, {"topics": [{"name": "a"}, {"name": "no", "error": "UNKNOWN_TOPIC"}, {"name": "b"}]})
        self.cli(node, "topic", "delete", "--name", "c", "--topic", "d", "a", "--if-exists")
        self.assertEqual(self.cli(node, "topic", "delete", "--name", "e", "--json").json, {"name": "e"})
        self.assertEqual(self.cli(node, "topic", "list", "--json").json["topics"], [])


class Bundle(login_case.LoginCase):
    def bundle(self, server, *args):
        path = self.path("bundle.json")
        self.cli(server, "doctor", "--bundle", path, *args)
        self.assertEqual(os.stat(path).st_mode & 0o777, 0o600)

        text = harness.read(path).decode()
        os.unlink(path)
        for secret in PASSWORD, "PLANTED", "918273645546", "PRIVATE KEY":
            self.assertNotIn(secret, text)
        return json.loads(text)

    def test_a_running_node(self):
        node = self.secure(self.node())
        self.file(
            node.config,
            harness.read(node.config)
            .decode()
            .replace("\nplugins: {", '\nplugins: { rules: { file = "validator_json.so"; };'),
        )
        node.start()
        self.prepare(node, "--config", "validator=rules", "--config", "validator.config=fields=PLANTED")
        self.cli(node, "produce", "t", "--key-separator", "=", "--header", "h=PLANTED", data=b'PLANTED={"PLANTED":1}\n')
        self.cli(node, "consume", "t", "--group", "g", "--from", "beginning", "--until-end")

        bundle = self.bundle(node, "--config", node.config, "--log", node.log_file, "--timeout-ms", "60s")
        topics = {topic["name"]: topic["description"] for topic in bundle["topics"]["topics"]}
        self.assertEqual(topics["t"]["partitions"][0]["log_end"], 1)
        self.assertEqual(bundle["groups"]["groups"][0]["description"]["partitions"][0]["committed"], 1)
        self.assertIn("auth_acl", [plugin["instance"] for plugin in bundle["nodes"][0]["plugins"]["plugins"]])
        self.assertIn("ready", [event["event"] for event in bundle["log"]["events"]])
        self.assertIn("findings", bundle["doctor"])

    def test_most_nodes_are_down(self):
        for name in "STREAMIT_TLS_CA", "STREAMIT_USER":
            del os.environ[name]
        cluster = self.cluster()
        cluster.start()
        cluster.wait_formed()
        harness.until(
            "node 1 knows all", lambda: len(self.cli(cluster[1], "cluster", "describe", "--json").json["nodes"]) == 3
        )
        self.cli(cluster[1], "topic", "create", "t", "--partitions", "3", "--replication", "1")
        cluster[2].kill()
        cluster[3].kill()

        def collected():  # the short timeout can also hit node 1
            bundle = self.bundle(cluster[1], "--timeout-ms", "500")
            down = [node["id"] for node in bundle.get("nodes", []) if "error" in node["cluster"]]
            return down == [2, 3] and bundle["doctor"].get("problems") and bundle["topics"].get("topics")

        harness.until("a bundle has the view of node 1, and the errors of the others", collected)

    def test_a_dash_is_standard_output(self):
        printed = self.cli(NOBODY, "doctor", "--bundle", "-", "--timeout-ms", "100").out
        self.assertIn("error", json.loads(printed)["cluster"])

    def test_no_node_responds(self):
        self.file("more.cfg", 'own: { odd = ["PLANTED"]; password = 918273645546; cache_bytes = "4M"; port = 7; };')
        config = self.file("node.cfg", 'node: { data_dir = "data"; }; # PLANTED\nplugins: {\n@include "more.cfg"\n};')
        event = {
            "level": "error",
            "event": "e",
            "msg": "http://a:PLANTED@h/ or s3://h?k=PLANTED failed",
            "x": "PLANTED",
        }
        log = self.file("node.log", f'TOKEN=PLANTED\n{{"msg":"PLANTED"}}\n{json.dumps(event)}\n')

        bundle = self.bundle(NOBODY, "--config", config, "--log", log, "--timeout-ms", "100")
        self.assertIn("error", bundle["cluster"])
        self.assertIn("findings", bundle["machine_check"])
        self.assertEqual(
            bundle["config"]["settings"]["plugins"]["own"],
            {"odd": ["(removed)"], "password": "(removed)", "cache_bytes": "4M", "port": 7},
        )
        self.assertEqual([event["msg"] for event in bundle["log"]["events"]], ["http://* or s3://* failed"])

        self.file("more.cfg", "password = PLANTED;")
        self.assertIn("more.cfg:1", self.bundle(NOBODY, "--config", config, "--timeout-ms", "100")["config"]["error"])
        self.assertIn(
            "ALREADY_EXISTS", self.cli(NOBODY, "doctor", "--bundle", log, "--timeout-ms", "100", status=1).err
        )


class Tasks(login_case.LoginCase):
    def setUp(self):
        super().setUp()
        self.server = self.start()

    def do(self, line, **options):
        return self.cli(self.server, *shlex.split(line), **options)

    def test_each_everyday_task_takes_one_command(self):
        # Create, alter and describe a topic.
        self.do("topic create orders")
        self.do("topic alter orders --config retention.ms=30d")
        self.assertRegex(self.do("topic describe orders").out, r"retention\.ms .*30d")

        # Send with a key. Read the newest records, those between two times, and those with a key or a header.
        self.do("produce orders --key k1 --header via=web", data=b"a\n")
        self.do("produce orders --key k2", data=b"b\nc\n")
        self.assertEqual(self.do("consume orders --last 1 --until-end").out, "c\n")
        times = self.do("consume orders --until end --format %T").out.split()
        self.assertEqual(self.do(f"consume orders --from -1h --until @{times[1]}").out, "a\n")
        self.assertEqual(self.do("consume orders --until end --filter key=k1 --filter header.via=web").out, "a\n")

        # Send Avro, and filter by its fields.
        other = self.node("registry", config=harness.with_plugins(self.folder, instances())).start()
        registry = self.enterContext(Api(other))
        payment = {"type": "record", "name": "Payment", "fields": [{"name": "sum", "type": ["null", "int"]}]}
        registry.register("payments-key", '"string"')
        registry.register("payments-value", json.dumps(payment))
        payments = f"payments --schema-registry http://{other._address('registry_http')}"
        self.do("topic create payments")
        self.do(f"produce {payments} --key k --key-schema 1 --value-schema 2", data=b'{"sum":5}\n{"sum":7}\n')
        self.assertEqual(
            self.do(f"consume {payments} --until end --filter key=k --filter value.sum=7").json, {"sum": 7}
        )

        # Copy a topic.
        self.do("topic create archive")
        self.do("copy orders --to-topic archive --group g --from beginning --until-end")
        self.assertEqual(self.do("consume archive --group g --until end").out, "a\nb\nc\n")

        # Copy the offsets of a group, reset all its topics, see its lag, and find the groups that lag.
        # The marker of the transaction has an offset in the archive too.
        self.do("group reset saved --to-group g")
        self.do("group reset g --to beginning")
        self.assertEqual([row["lag"] for row in self.do("group describe g --json").json["partitions"]], [4, 3])
        self.assertEqual([row["lag"] for row in self.do("group list --json").json["groups"]], [7, 0])

        # Purge a topic.
        self.do("topic delete-records orders --before end")
        self.assertEqual(self.do("consume orders --until end").out, "")

        # Grant a right, and check the health. The findings depend on the machine.
        self.do(f"user create bob --new-password-file {self.password_file}")
        self.do("acl add --principal bob --topic archive --allow read")
        self.assertEqual(self.do("consume archive --until 1 --user bob").out, "a\n")
        self.assertIn("findings", self.do("doctor --json", status=None).json)

    def test_lists_and_resets_with_missing_rights(self):
        self.prepare(self.server)
        self.do("topic create u")
        for group, topic in ("g", "t"), ("g", "u"), ("other", "t"):
            self.do(f"produce {topic}", data=b"x\n")
            self.do(f"group reset {group} --topic {topic} --to beginning")

        def lags():
            return [(row["lag"], row.get("incomplete")) for row in self.do("group list -j -u reader").json["groups"]]

        self.assertRegex(self.do("topic list -u reader").out, r"ID\nt +1 +1 +[1-9].*\n$")
        self.assertEqual(lags(), [(2, None)])
        self.assertIn("only the topics that you may describe", self.do("group list -u reader").err)

        # The reader now sees all topics and lists all groups, but may still reset only t.
        self.do("acl add --principal reader --topic u --allow describe")
        self.do("acl add --principal reader --cluster --full --allow describe")
        self.error(self.do("group reset g --to end -u reader", status=1), "PERMISSION_DENIED")
        self.assertEqual(lags(), [(3, None), (None, "PERMISSION_DENIED")])


if __name__ == "__main__":
    harness.main()
