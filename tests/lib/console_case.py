"""What the tests of the console share: requests for its data, and its page in a browser."""

import json
import os
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import browser
import harness
from grpc_client import Client, pb

AUTH = os.path.join(harness.BUILD, "tests", "plugins", "auth_list.so")
HOSTILE = '<img src=x onerror="document.title=1"><script>document.title=1</script>\'"`${1}&amp;\u202e'


def rows(selector):
    """An expression for the texts of the cells of a table."""
    return (
        f"Array.from(document.querySelectorAll('{selector} tr'), row => Array.from(row.cells, cell => cell.innerText))"
    )


RECORDS = "Array.from(document.querySelectorAll('#records summary'), row => Array.from(row.children, cell => cell.textContent))"
BLOCKS = "Array.from(document.querySelectorAll('#records [open] pre'), pre => pre.textContent)"


def produce(node, topic, partition, *batches, **kwargs):
    with Client(node) as client:
        for records in batches:
            request = pb.ProduceRequest(acks=pb.ACKS_LEADER)
            request.partitions.add(topic=topic, partition=partition, records=records, **kwargs)
            answer = client.api.Produce(request, timeout=60).partitions[0]
            assert not answer.HasField("error"), answer


class ConsoleRequests:
    """Requests for the data of the console, without a browser."""

    def get(self, server, what, headers=None, **args):
        """Status and answer."""
        url = f"http://{server.http}/console/{what}?{urllib.parse.urlencode(args)}"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, headers=headers or {}), timeout=30) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as error:
            return error.code, {**json.load(error), "asks": error.headers.get("WWW-Authenticate")}


class InBrowser:
    """For test cases that open pages."""

    def page(self, node, at="", headers=None, **kwargs):
        if not hasattr(self, "browser"):
            self.browser = browser.Browser(self.folder)
            self.addCleanup(self.browser.close)
        page = self.browser.page(**kwargs)
        page.call("Network.setExtraHTTPHeaders", headers=headers or {})
        page.open(f"http://{node.http}/#{at}")
        page.wait("document.querySelector('#page section')")
        return page

    def go(self, page, **args):
        page.run(f"go({json.dumps(args)})")

    def tab_to(self, page, text):
        """Press Tab until the element with this text has the focus, and then Enter."""
        for _ in range(80):
            page.press("Tab")
            if page.run("document.activeElement.innerText") == text:
                return page.press("Enter")
        return self.fail(f"no way to {text}")

    def find(self, page, text):
        page.press("/")
        page.call("Input.insertText", text=text)

    def listed(self, page, table, names):
        """Wait until the first column of a table has these names."""
        page.wait(f"{rows(table)}.map(row => row[0]).join() === {json.dumps(','.join(names))}")

    def shown(self, page, status, column=4):
        """One column of the records, when the status line has this text."""
        page.wait(f"$('status')?.innerText.includes({json.dumps(status)})")
        return [row[column] for row in page.run(RECORDS)]

    def send(self, page, **fields):
        """Fill in the form that sends a record, and submit it. @return the message, or the form's error"""
        page.wait("document.body.classList.contains('acting')")
        page.run("document.querySelector('dialog')?.remove(); document.querySelector('.action.send').click()")
        page.wait("document.querySelector('dialog textarea')")

        form = "document.querySelector('dialog form')"
        for name, value in fields.items():
            page.run(f"{form}.elements.{name}.value = {json.dumps(value)}")
        page.run(f"{form}.requestSubmit()")

        result = "$('toast').innerText || document.querySelector('dialog .problem').innerText"
        page.wait(result)
        return page.run(result)

    def command(self, page, label):
        """Run the command that the page shows. @return its output"""
        find = f"[...document.querySelectorAll('.command')].find(row => row.firstChild.innerText.startsWith({json.dumps(label)}))"
        page.wait(find)
        env = {**os.environ, "PATH": f"{os.path.dirname(harness.CLI)}:{os.environ['PATH']}"}
        done = subprocess.run(
            ["bash", "-c", page.run(f"{find}.children[1].textContent")],
            env=env,
            cwd=self.folder,
            capture_output=True,
            timeout=harness.WAIT_S,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done)
        return done.stdout
