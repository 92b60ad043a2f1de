"""Headless Chromium for tests, driven over the DevTools protocol.

    browser = Browser(folder)
    page = browser.page(width=390, height=800, dark=True)
    page.open("http://127.0.0.1:9090/")
    page.wait("document.querySelectorAll('#topics tr').length === 3")
    page.screenshot("phone.png")

The protocol goes over two pipes, as JSON that ends with a zero byte, so no port and no further package is needed.
"""

import base64
import fcntl
import json
import os
import shutil
import subprocess
import threading

import harness

PROGRAM = shutil.which("chromium-headless-shell") or shutil.which("chromium")


class Browser:
    def __init__(self, folder, *options):
        reads, self.to = os.pipe()
        self.source, writes = os.pipe()
        ends = [fcntl.fcntl(fd, fcntl.F_DUPFD, 10) for fd in (reads, writes)]  # not 3 or 4, where they have to go
        self.log = open(os.path.join(folder, "chromium.log"), "wb")
        args = [
            PROGRAM,
            "--headless",
            "--no-sandbox",
            "--remote-debugging-pipe",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-extensions",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-first-run",
            "--hide-scrollbars",
            "--force-color-profile=srgb",
            f"--user-data-dir={os.path.join(folder, 'chromium')}",
            *options,
        ]
        self.process = harness.spawn(
            ["bash", "-c", f'exec "$@" 3<&{ends[0]} 4>&{ends[1]} {ends[0]}<&- {ends[1]}>&-', "-", *args],
            pass_fds=ends,
            stdin=subprocess.DEVNULL,
            stdout=self.log,
            stderr=self.log,
            env={**os.environ, "HOME": folder},
        )
        for fd in (reads, writes, *ends):
            os.close(fd)
        self.changed = threading.Condition()
        self.number, self.answers, self.events, self.over = 0, {}, [], False
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self):
        with os.fdopen(self.source, "rb") as source:
            left = b""
            while piece := source.read1(1 << 16):
                *messages, left = (left + piece).split(b"\0")
                with self.changed:
                    for message in map(json.loads, messages):
                        if "id" in message:
                            self.answers[message["id"]] = message
                        else:
                            self.events.append(message)
                    self.changed.notify_all()
        with self.changed:
            self.over = True
            self.changed.notify_all()

    def call(self, method, session=None, **params):
        with self.changed:
            self.number += 1
            number = self.number
        message = {"id": number, "method": method, "params": params, **({"sessionId": session} if session else {})}
        data = json.dumps(message).encode() + b"\0"
        while data:
            data = data[os.write(self.to, data) :]
        with self.changed:
            if not self.changed.wait_for(lambda: number in self.answers or self.over, harness.WAIT_S) or self.over:
                raise AssertionError(f"Chromium does not answer {method}")
            answer = self.answers.pop(number)
        if "error" in answer:
            raise AssertionError(f"{method}: {answer['error']['message']}")
        return answer["result"]

    def page(self, width=1280, height=900, dark=False):
        return Page(self, width, height, dark)

    def close(self):
        os.close(self.to)
        self.process.kill()
        self.process.wait()
        harness._running.pop(self.process.pid, None)
        self.reader.join(harness.WAIT_S)
        self.log.close()


class Page:
    def __init__(self, browser, width, height, dark):
        self.browser = browser
        target = browser.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = browser.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )
        self.call(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}],
        )

    def call(self, method, **params):
        return self.browser.call(method, self.session, **params)

    def open(self, url):
        self.call("Page.navigate", url=url)
        self.wait("location.href !== 'about:blank' && document.readyState === 'complete'")

    def run(self, script):
        """The value of an expression."""
        result = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise AssertionError(f"{script}: {result['exceptionDetails']['exception'].get('description')}")
        return result["result"].get("value")

    def wait(self, script):
        """Wait until an expression is true, also in a page that replaces this one meanwhile."""

        def is_true():
            try:
                return self.run(f"!!({script})")
            except AssertionError as error:
                if "Inspected target navigated" not in str(error):
                    raise
                return False

        harness.until(lambda: f"{script}\n{self.run('document.body.innerText')}\n{self.complaints()}", is_true)

    def press(self, key, **more):
        """Press a key, as "Tab" or "Enter"."""
        codes = {"Tab": 9, "Enter": 13, "Escape": 27, "/": 191}
        text = {"text": "\r"} if key == "Enter" else {}
        self.call(
            "Input.dispatchKeyEvent",
            type="keyDown",
            key=key,
            code=key,
            windowsVirtualKeyCode=codes[key],
            **text,
            **more,
        )
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, code=key, windowsVirtualKeyCode=codes[key], **more)

    def events(self, method):
        with self.browser.changed:
            return [
                event["params"]
                for event in self.browser.events
                if event["method"] == method and event.get("sessionId") == self.session
            ]

    def complaints(self):
        """What went wrong in the page: exceptions, errors in the console, violations of the policy."""
        return [event["exceptionDetails"] for event in self.events("Runtime.exceptionThrown")] + [
            event["entry"] for event in self.events("Log.entryAdded") if event["entry"]["level"] == "error"
        ]

    def received(self):
        """Bytes of the largest answer for each path. So it does not depend on how often the page has polled."""
        paths = {
            event["requestId"]: event["request"]["url"].split("?")[0]
            for event in self.events("Network.requestWillBeSent")
        }
        largest = {}
        for event in self.events("Network.loadingFinished"):
            path = paths.get(event["requestId"])
            largest[path] = max(largest.get(path, 0), event["encodedDataLength"])
        return sum(largest.values())

    def screenshot(self, path, whole=True):
        data = self.call("Page.captureScreenshot", format="png", captureBeyondViewport=whole)["data"]
        with open(path, "wb") as file:
            file.write(base64.b64decode(data))
