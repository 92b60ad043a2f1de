"""An identity provider for tests: keys and tokens from PyJWT, and an HTTPS server for its discovery document and
key set."""

import functools
import http.server
import json
import ssl
import threading
import time

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa

AUDIENCE = "streamit"
DISCOVERY = "/.well-known/openid-configuration"


def digits(data):
    return jwt.utils.base64url_encode(data).decode()


@functools.cache
def private_key(name):
    """The start of the name gives the type: rsa, short (RSA with 1,024 bits), oct (symmetric), or else P-256."""
    if name.startswith(("rsa", "short")):
        return rsa.generate_private_key(65537, 2048 if name.startswith("rsa") else 1024)
    return (
        b"a secret that all readers of the key set know"
        if name.startswith("oct")
        else ec.generate_private_key(ec.SECP256R1())
    )


def jwk(name, **members):
    key = private_key(name)
    if isinstance(key, bytes):
        public = {"kty": "oct", "k": digits(key)}
    elif isinstance(key, rsa.RSAPrivateKey):
        public = json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key()))
    else:
        public = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(key.public_key()))
    return {**public, "kid": name, **members}


def token(issuer, key="ec", algorithm="ES256", header=None, **claims):
    """A token of `app` for a day. A claim that is None is left out."""
    claims = {"iss": issuer, "aud": AUDIENCE, "sub": "app", "exp": int(time.time()) + 86400, **claims}
    return jwt.encode(
        {name: value for name, value in claims.items() if value is not None},
        key and private_key(key),
        algorithm,
        {"kid": key or ""} if header is None else header,
    )


def sasl_message(text, authorization_id=""):
    return f"n,{authorization_id and 'a=' + authorization_id},\1auth=Bearer {text}\1\1".encode()


def with_plugin(config, issuer, options=""):
    """Add auth_oidc to a configuration file. Returns its path."""
    with open(config, "r+", encoding="utf-8") as file:
        text = file.read()
        file.seek(0)
        file.write(
            text.replace(
                "plugins: {",
                f'plugins: {{ auth_oidc: {{ issuer = "{issuer}"; audience = "{AUDIENCE}"; {options} }};',
                1,
            )
        )
    return config


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        self.server.answering.wait()
        document = self.server.documents.get(self.path, 404)
        self.send_response(document if isinstance(document, int) else 200)
        body = json.dumps(document).encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Provider(http.server.ThreadingHTTPServer):
    """`documents` maps each path to a JSON value or an HTTP status. Requests wait while `answering` is clear."""

    def __init__(self, pair):
        super().__init__(("127.0.0.1", 0), _Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*pair)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.issuer = f"https://127.0.0.1:{self.server_port}"
        self.token = functools.partial(token, self.issuer)
        self.documents = {DISCOVERY: {"issuer": self.issuer, "jwks_uri": f"{self.issuer}/keys"}}
        self.requests, self.answering = [], threading.Event()
        self.answering.set()
        self.publish(jwk("ec"))
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def publish(self, *keys):
        self.documents["/keys"] = {"keys": keys}

    def handle_error(self, *_):
        """A node may close a connection early."""

    def __exit__(self, *_):
        self.answering.set()
        self.shutdown()
        self.server_close()
