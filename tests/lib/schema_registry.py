"""A stand-in for a schema registry, with the few calls of Confluent's API that validator_schema_id and a serializer
use. It is for tests that need a faulty registry, or count its requests. Others use registry_case.py."""

import contextlib
import http.server
import json
import re
import ssl
import threading
import urllib.parse


def framed(schema_id, payload=b"payload"):
    return b"\0" + schema_id.to_bytes(4, "big") + payload


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self, status, document):
        body = json.dumps(document).encode()
        self.wfile.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))

    def handle(self):
        with contextlib.suppress(OSError):  # the node has gone
            super().handle()

    def do_GET(self):
        if named := re.fullmatch(r"/schemas/guids/(.*)/ids", self.path):
            ids = [{"context": ".", "id": number} for number in self.server.guids.get(named[1], ())]
            self.answer(*((200, ids) if ids else (404, {"error_code": 40403})))
            return

        if named := re.fullmatch(r"/subjects/([^/?]+)/versions/1(\?deleted=true)?", self.path):
            # Every referenced version counts as soft-deleted.
            ids = {subject: schema_id for schema_id, subject in self.server.subjects.items()}
            schema_id = ids.get(urllib.parse.unquote(named[1])) if named[2] else None
        else:
            schema_id = int(re.fullmatch(r"/schemas/ids/(\d+)(/versions.*|\?format=serialized)?", self.path)[1])

        subject = self.server.subjects.get(schema_id)
        self.server.lookups.append(schema_id)
        self.server.answering.wait()
        if self.headers["Authorization"] != self.server.authorization:
            self.answer(401, {"error_code": 401})
        elif self.server.outage:
            self.answer(self.server.outage, "this is a proxy")
        elif self.server.loading:
            self.answer(*self.server.loading)
        elif subject is None:
            self.answer(404, {"error_code": 40403})
        elif named or "/versions" not in self.path:
            document = dict(self.server.documents[schema_id], **({"id": schema_id} if named else {}))
            serialized = document.pop("serialized", document["schema"])
            if self.path.endswith("serialized"):
                document["schema"] = serialized
            self.answer(500 if document["schema"] is None else 200, document)
        else:
            self.answer(200, [{"subject": name, "version": 1} for name in ("another-value", subject)])

    def do_POST(self):
        schema = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.answer(200, {**schema, "id": self.server.register(re.match(r"/subjects/([^/]+)/versions", self.path)[1])})


class Registry(http.server.ThreadingHTTPServer):
    """Lookups wait while `answering` is clear, and get the HTTP status `outage` while that is set. With a certificate
    and key it has TLS."""

    def __init__(self, pair=None, authorization=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        if pair:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*pair)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if pair else 'http'}://127.0.0.1:{self.server_port}"
        self.subjects, self.lookups, self.outage, self.authorization = {}, [], None, authorization
        self.documents = {}
        self.guids = {}  # the ids of each
        self.loading = None  # the HTTP status and the document for every id
        self.answering = threading.Event()
        self.answering.set()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def register(self, subject, document=None):
        """Returns the id of a new schema. Ids count from 1. `document` is the response to a request for it. Its
        member "serialized" is the schema for ?format=serialized; None makes that request fail."""
        self.documents[len(self.subjects) + 1] = document
        self.subjects[len(self.subjects) + 1] = subject
        return len(self.subjects)

    def __exit__(self, *_):
        self.answering.set()
        self.shutdown()
        self.server_close()
