#!/usr/bin/env tests/python
"""The live page of docs/guides/http.md in Firefox and Chromium, behind Debian's nginx, while that and the node restart.

Everything runs in a network namespace that has only loopback. A script that is added to the page reports what it shows.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.parse
from pathlib import Path

import browser
import guides
import harness
import http_records

NGINX, FIREFOX = shutil.which("nginx", path="/usr/sbin:/usr/bin"), shutil.which("firefox-esr")
OWN_NETWORK = ["unshare", "--net", "--map-root-user", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
ORIGIN, NODE_PORT = "http://localhost:3000", 8082

# Under this policy a browser sends neither Origin nor Referer.
NGINX_CONFIG = f"""
daemon off; master_process off; user root; pid nginx.pid; error_log stderr;
events {{}}
http {{
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    log_format short '$status $uri $args';
    access_log access.log short;
    server {{
        listen 127.0.0.1:3000;
        add_header Referrer-Policy no-referrer;
        location = / {{ root .; try_files /page.html =404; default_type text/html; }}
        location = /report {{ return 204; }}
        location /topics/ {{ proxy_pass http://127.0.0.1:{NODE_PORT}; proxy_set_header Host $http_host; }}
    }}
}}
"""

REPORTER = """<script>
  setInterval(() => {
    const state = {notice: notice.textContent, start, shown: [...orders.children].map(item => item.textContent)};
    fetch("/report?" + encodeURIComponent(JSON.stringify(state)), {cache: "no-store"}).catch(() => {});
  }, 100);
</script>"""

FIREFOX_SETTINGS = {
    "app.normandy.enabled": False,
    "browser.region.update.enabled": False,
    "browser.safebrowsing.malware.enabled": False,
    "browser.safebrowsing.phishing.enabled": False,
    "datareporting.policy.dataSubmissionEnabled": False,
    "dom.push.connection.enabled": False,
    "extensions.update.enabled": False,
    "media.gmp-manager.updateEnabled": False,
    "network.captive-portal-service.enabled": False,
    "network.connectivity-service.enabled": False,
    "network.manage-offline-status": False,
    "services.settings.server": "data:,",
    "toolkit.telemetry.enabled": False,
}


class LivePage(harness.TestCase):
    def setUp(self):
        super().setUp()
        if not NGINX:
            self.skipTest("there is no nginx (apt-get install nginx)")
        config = harness.with_plugins(self.folder, http_records.instances(listener=f'origins = [ "{ORIGIN}" ];'))
        self.server = self.node(config=config, sets=[f"plugins.transport_http.port={NODE_PORT}"]).start()
        self.cli(self.server, "topic", "create", "orders")
        self.sent = []

        page = guides.block("http.md", "html").replace("https://streamit.example.com:8082", "")
        Path(self.path("page.html")).write_text(page + REPORTER, encoding="utf-8")
        Path(self.path("nginx.conf")).write_text(NGINX_CONFIG, encoding="utf-8")
        self.start_nginx()

    def spawn(self, *args):
        with open(self.path("programs.log"), "ab") as log:
            process = harness.spawn(args, stdout=log, stderr=log, env={**os.environ, "HOME": self.folder})
        self.addCleanup(self.end, process)
        return process

    def end(self, process):
        if process.poll() is None:
            process.send_signal(signal.SIGTERM)
        process.wait(harness.WAIT_S)

    def start_nginx(self):
        for name in "access.log", "nginx.pid":
            Path(self.path(name)).unlink(missing_ok=True)
        self.nginx = self.spawn(NGINX, "-e", "stderr", "-p", self.folder, "-c", "nginx.conf")
        harness.until("nginx listens", lambda: os.path.exists(self.path("nginx.pid")))

    def requests(self):
        """The status, path and query of each request since nginx has started."""
        return [line.split(" ") for line in harness.read(self.path("access.log")).decode().split("\n")[:-1]]

    def state(self):
        reports = [query for _, path, query in self.requests() if path == "/report"]
        return json.loads(urllib.parse.unquote(reports[-1])) if reports else {}

    def produce(self, count=11):
        """By default more than the page asks for at its start, so that only its cursor finds all."""
        values = [str(len(self.sent) + number) for number in range(count)]
        self.cli(self.server, "produce", "orders", data="\n".join(values).encode())
        self.sent += values

    def wait_shown(self):
        def is_live():
            state = self.state()
            return state and (state["notice"], state["shown"]) == ("Live", self.sent) and "cursor" in state["start"]

        harness.until(lambda: f"the page shows {len(self.sent)} orders: {self.state()}", is_live)

    def restart_nginx(self):
        self.end(self.nginx)
        self.produce()
        self.start_nginx()
        self.wait_shown()

    def restart_node(self):
        """The page gets 502, and its orders are stored before it can connect again."""
        self.server.stop()
        harness.until("a 502", lambda: any(status == "502" for status, _, _ in self.requests()))
        self.nginx.send_signal(signal.SIGSTOP)
        try:
            self.server.start()
            self.produce()
        finally:
            self.nginx.send_signal(signal.SIGCONT)
        self.wait_shown()

    def check_restarts(self):
        self.wait_shown()
        self.restart_nginx()  # before the first record
        self.restart_node()
        self.restart_nginx()  # the browser's own cursor is newer than that of the URL now
        self.restart_node()
        self.produce(1)
        self.wait_shown()

    def test_firefox(self):
        if not FIREFOX:
            self.skipTest("there is no Firefox (apt-get install firefox-esr)")
        profile = Path(self.path("firefox"))
        profile.mkdir()
        lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in FIREFOX_SETTINGS.items())
        (profile / "user.js").write_text("".join(lines), encoding="utf-8")
        self.spawn(FIREFOX, "--headless", "--no-remote", "--profile", profile, ORIGIN)
        self.check_restarts()

    def test_chromium(self):
        if not browser.PROGRAM:
            self.skipTest("there is no Chromium (apt-get install chromium-headless-shell)")
        chromium = browser.Browser(self.folder, "--disable-quic", "--disable-sync")
        self.addCleanup(chromium.close)
        chromium.page().open(ORIGIN)
        self.check_restarts()


if __name__ == "__main__":
    if "STREAMIT_OWN_NETWORK" not in os.environ:
        sys.exit(subprocess.call([*OWN_NETWORK, "env", "STREAMIT_OWN_NETWORK=1", sys.executable, *sys.argv]))
    harness.main()
