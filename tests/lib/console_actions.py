"""What the tests of the console's actions share: their requests, a keyboard, a hostile page, and three nodes."""

import base64
import http.client
import http.server
import json
import threading
import urllib.parse

import browser
import cluster
import harness
from secured_node import PASSWORD, SecuredNodeCase

ALLOW = "plugins.metrics_prom.console_actions=true"
ACTIONS = {
    "produce": {"name": "t", "value_len": 0},
    "topic_create": {"name": "new"},
    "topic_alter": {"name": "t", "partitions": 9},
    "topic_purge": {"name": "t", "confirm": "t", "partition": 0, "before": 0},
    "group_reset": {"name": "g", "topics": "t", "to": "end"},
    "group_delete": {"name": "g", "confirm": "g"},
    "user_create": {"name": "mallory"},
    "user_delete": {"name": "eve", "confirm": "eve"},
    "acl_add": {"name": "User:*", "rule.0": "allow,all,topic,*"},
    "acl_remove": {"name": "User:eve", "rule.0": "allow,read,topic,t"},
    "quota_set": {"name": "*", "producer_byte_rate": 1},
    "topic_delete": {"name": "t", "confirm": "t"},
}


def basic(user):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()}


def act(node, what, args, headers=None, body=b"", method="POST", tls=None):
    """A header with the value None is left out. @return the status and the text of the response"""
    if tls:
        connection = http.client.HTTPSConnection(node.http, timeout=harness.WAIT_S, context=tls)
    else:
        connection = http.client.HTTPConnection(node.http, timeout=harness.WAIT_S)

    headers = {name: value for name, value in {"StreamIt-Action": "1", **(headers or {})}.items() if value}
    try:
        connection.request(method, f"/console/{what}?{urllib.parse.urlencode(args)}", body, headers)
        response = connection.getresponse()
        assert not response.getheader("Access-Control-Allow-Origin")
        return response.status, response.read().decode()
    finally:
        connection.close()


class Keyboard:
    """Uses a page with keys alone."""

    def __init__(self, page):
        self.page = page

    def open(self, node, at):
        self.page.call("Page.navigate", url="about:blank")
        self.page.open(f"http://{node.http}/#{at}")
        self.page.wait("state.page?.loaded && session.hasAuth !== null")  # two requests, in any order

    def tab_to(self, selector, text=""):
        matches = f"(e => e.matches({json.dumps(selector)}) && e.checkVisibility() && e.innerText.startsWith({json.dumps(text)}))"
        self.page.wait(f"[...document.querySelectorAll({json.dumps(selector)})].some({matches})")
        for _ in range(200):
            if self.page.run(f"{matches}(document.activeElement)"):
                return
            self.page.press("Tab")
        raise AssertionError(f"the key Tab does not reach {selector} {text}")

    def offered(self):
        """The labels of the buttons that open a dialog."""
        return self.page.run(
            "[...document.querySelectorAll('.action')].filter(one => one.checkVisibility()).map(one => one.innerText)"
        )

    def show_forbidden(self):
        """Show the buttons that the user has no right for, as if the right had been revoked a moment ago."""
        self.page.run("needing = out => (out.classList.remove('forbidden'), out); showSession()")

    def begin(self, label, **fields):
        self.tab_to("button.action", label)
        self.page.press("Enter")
        self.page.wait("document.querySelector('dialog [type=submit]:enabled, dialog .problem:not([hidden])')")
        self.fill(**fields)

    def fill(self, **fields):
        for name, text in fields.items():
            self.tab_to(f"dialog [name='{name}']")
            if self.page.run("document.activeElement.matches('select')"):
                for letter in text:
                    self.page.call("Input.dispatchKeyEvent", type="char", text=letter)
            else:
                self.page.call("Input.dispatchKeyEvent", type="keyDown", commands=["selectAll", "deleteBackward"])
                self.page.call("Input.insertText", text=text)

    def submit(self):
        """@return the message of success, or the error; "" if the dialog waits for more"""
        self.page.press("Enter", modifiers=2)  # with Ctrl
        self.page.wait("!document.querySelector('dialog [aria-busy]')")
        return self.message()

    def message(self):
        return self.page.run("(document.querySelector('dialog .problem:not([hidden])') ?? $('toast')).innerText")

    def do(self, label, **fields):
        self.begin(label, **fields)
        return self.submit()

    def cancel(self):
        self.page.press("Escape")
        self.page.wait("!document.querySelector('dialog')")

    def preview(self):
        return self.page.run("Array.from($('preview').rows, row => Array.from(row.cells, cell => cell.innerText))")


class Blank(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<body>hostile")

    def log_message(self, *_):
        pass


# All the ways in which a page can send a request. Each is awaited.
ATTACK = """async urls => {
  const add = (tag, properties) => document.body.appendChild(Object.assign(document.createElement(tag), properties));
  const frame = add('iframe', {name: 'target'});
  for (const url of urls) {
    const post = {method: 'POST', credentials: 'include'}, headers = {'StreamIt-Action': '1'};
    for (const options of [post, {...post, headers}, {...post, headers, mode: 'no-cors'}, {credentials: 'include', mode: 'no-cors'}]) {
      await fetch(url, options).catch(() => {});
    }
  }
  await new Promise(resolve => {
    frame.onload = resolve;
    add('form', {action: urls.at(-1), method: 'POST', target: 'target'}).submit();
  });
}"""


class BrowserCase(SecuredNodeCase, cluster.ClusterCase):
    def start(self, secured=False):
        """Three nodes. Only the first allows actions. All names in .example lead to it."""
        self.all = self.cluster()
        self.first = self.all[1]
        self.first.sets += [ALLOW, "plugins.metrics_prom.host_names=console.example"]
        if secured:
            config = self.config("allow_plaintext = true;", base=self.first.config)
            self.all.options = ["--user", "admin", "--password-file", self.password_file, "--allow-plaintext"]
            for node in self.nodes:
                node.config = config
                node.sets += self.ca.sets("peer_grpc", pair=self.ca.node(node.id, node.host))
        self.all.start().wait_formed()

        self.browser = browser.Browser(
            self.folder, f"--host-resolver-rules=MAP *.example {self.first.host}", "--no-proxy-server"
        )
        self.addCleanup(self.browser.close)
        return Keyboard(self.browser.page())

    def streamit(self, *words, data=None):
        return self.cli(self.all.servers, *words, data=data, options=self.all.options)

    def records(self, topic, partition):
        """Key, value and headers of each record."""
        words = ["--partition", partition, "--from", "beginning", "--until-end", "--format", "json"]
        lines = map(json.loads, self.streamit("consume", topic, *words).out.splitlines())
        return [{name: line[name] for name in line if name.startswith(("key", "value", "headers"))} for line in lines]

    def committed(self, group):
        return [row["committed"] for row in self.streamit("group", "describe", group, "--json").json["partitions"]]

    def get_json(self, what, **args):
        status, text = act(self.first, what, args, basic("admin"), method="GET")
        return json.loads(text) if status == 200 else status

    def populate(self, *groups):
        """The topic t with two records on each node, and groups that have read them."""
        self.streamit("topic", "create", "t", "--partitions", 3, "--replication", 3)
        for partition in range(3):
            self.streamit("produce", "t", "--partition", partition, data=b"a\nb\n")
        for group in groups:
            self.streamit("consume", "t", "--group", group, "--from", "beginning", "--until-end")

    def log_in(self, page, user, host):
        """The browser keeps the password, as after its prompt."""
        page.open(f"http://{user}:{urllib.parse.quote(PASSWORD)}@{host}/console/login")
        page.wait("location.pathname === '/'")

    def attack(self, page):
        """Try every action from other pages, and check that the topic t and the group g are unchanged."""
        server = http.server.ThreadingHTTPServer((self.first.host, 0), Blank)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)

        changes = {"topic_purge": {"before": 2}, "group_reset": {"to": "beginning"}}
        paths = [
            f"/console/{what}?{urllib.parse.urlencode({**args, **changes.get(what, {})})}"
            for what, args in ACTIONS.items()
        ]

        # Another site, and another port. The browser marks only the requests to an address, not those to a name.
        for source, target in ("evil.example", self.first.host), (self.first.host,) * 2, ("console.example",) * 2:
            errors = self.first.metric("streamit_http_errors_total") if not self.all.options else None
            page.open(f"http://{source}:{server.server_port}/")
            page.run(f"({ATTACK})({json.dumps([f'http://{target}:{cluster.HTTP}{path}' for path in paths])})")
            if errors is not None:
                self.assertGreater(self.first.metric("streamit_http_errors_total"), errors, "the requests arrive")

        framed = f"http://console.example:{cluster.HTTP}/#topic=t"
        page.run(f"new Promise(onload => Object.assign(document.querySelector('iframe'), {{onload, src: '{framed}'}}))")
        self.assertIn("unreachableUrl", page.call("Page.getFrameTree")["frameTree"]["childFrames"][0]["frame"])

        # After DNS rebinding, the attacker's script runs in an origin that leads to the node.
        page.open(f"http://evil.example:{cluster.HTTP}/live")
        options = json.dumps({"method": "POST", "headers": {"StreamIt-Action": "1"}})
        self.assertEqual({page.run(f"fetch('{path}', {options}).then(r => r.status)") for path in paths}, {403})
        self.unchanged()

    def unchanged(self):
        self.assertEqual([row[:2] for row in self.get_json("topics", internal=0)["topics"]], [["t", 3]])
        self.assertEqual([len(self.records("t", partition)) for partition in range(3)], [2, 2, 2])
        self.assertEqual(self.committed("g"), [2, 2, 2])

    def grant(self, *words):
        """Add a rule for eve, and wait until every node has it."""
        self.streamit("acl", "add", "--principal", "eve", *words)
        harness.until(
            "all nodes have the rules",
            lambda: len({act(node, "acls", {}, basic("admin"), method="GET") for node in self.nodes}) == 1,
        )
