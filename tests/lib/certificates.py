"""Certificates for tests, made by streamit-certificates.

    ca = certificates.Authority(self.path("ca"))
    node = self.node(sets=ca.sets("transport_grpc", client_certificate="accept")).start()
    client = grpc_client.Client(node, credentials=ca.grpc(ca.client("alice")))
"""

import atexit
import collections
import glob
import os
import shutil
import ssl
import subprocess
import tempfile

import harness
from tls_socket import TlsSocket

SCRIPT = os.path.join(harness.ROOT, "programs", "cli", "streamit-certificates")
HOSTS = "localhost"
DAY_S = 86400

Pair = collections.namedtuple("Pair", "certificate key")  # paths
_templates = tempfile.mkdtemp(prefix="streamit-ca-")
atexit.register(shutil.rmtree, _templates, True)


class Authority:
    """A CA in a folder of its own; `file` is the path of its certificate. expires_in_s may be negative.

    openssl is slow to start. So within one program, authorities whose folders have the same last name begin as copies
    of each other."""

    def __init__(self, folder):
        self.folder, self.file = folder, os.path.join(folder, "ca.pem")
        template = os.path.join(_templates, os.path.basename(folder))
        if os.path.exists(template):
            shutil.copytree(template, folder, dirs_exist_ok=True)
        else:
            self._make("ca", ["ca"], None)
            shutil.copytree(folder, template)

    def _pair(self, name):
        return Pair(os.path.join(self.folder, f"{name}.pem"), os.path.join(self.folder, f"{name}.key"))

    def _make(self, name, args, expires_in_s):
        env = dict(os.environ)
        if expires_in_s is not None:
            args = [*args, "--days", "1"]
            env.update(
                LD_PRELOAD=glob.glob("/usr/lib/*/faketime/libfaketime.so.1")[0], FAKETIME=f"{expires_in_s - DAY_S:+d}"
            )
        subprocess.run(
            [SCRIPT, "--dir", self.folder, *args], env=env, stdout=subprocess.DEVNULL, check=True, timeout=60
        )
        return self._pair(name)

    def node(self, node_id=1, hosts=HOSTS, expires_in_s=None):
        """A new certificate; it replaces the files of an earlier one for the same node."""
        return self._make(f"node-{node_id}", ["node", f"{node_id}={hosts}"], expires_in_s)

    def client(self, name, expires_in_s=None):
        return self._make(name, ["client", name], expires_in_s)

    def revoke(self, *names, expires_in_s=None):
        """Revoke names or certificate files, if any. Returns the path of the revocation list."""
        self._make("ca", ["revoke", *names] if names else ["crl"], expires_in_s)
        return os.path.join(self.folder, "ca.crl")

    def custom(self, file, subject, *extensions, key="ec", issuer=None, is_ca=False):
        """A certificate that the script would not make. The certificate of `issuer` is appended to it."""
        pair, signer = self._pair(file), issuer or self._pair("ca")
        curve = ["-pkeyopt", "ec_paramgen_curve:P-256"] if key == "ec" else []
        role = ["basicConstraints=CA:FALSE"]
        if is_ca:
            role = ["basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign,cRLSign"]
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-config",
                "/dev/null",
                "-utf8",
                "-newkey",
                key,
                *curve,
                "-noenc",
                "-subj",
                subject,
                "-CA",
                signer.certificate,
                "-CAkey",
                signer.key,
                "-out",
                pair.certificate,
                "-keyout",
                pair.key,
                *(word for text in (*role, *extensions) for word in ("-addext", text)),
            ],
            capture_output=True,
            check=True,
            timeout=60,
        )
        if issuer:
            with open(pair.certificate, "ab") as chain:
                chain.write(harness.read(issuer.certificate))
        return pair

    def patched(self, pair, old, new):
        """The certificate with some bytes replaced, and signed again."""
        der = ssl.PEM_cert_to_DER_cert(harness.read(pair.certificate).decode()).replace(old, new)
        for signer in (
            ["-clrext", "-key", pair.key],
            ["-CA", self.file, "-CAkey", self._pair("ca").key],
        ):  # a CA signs only what is self-signed
            der = subprocess.run(
                ["openssl", "x509", "-inform", "DER", "-outform", "DER", *signer],
                input=der,
                capture_output=True,
                check=True,
                timeout=60,
            ).stdout
        with open(pair.certificate, "w", encoding="ascii") as file:
            file.write(ssl.DER_cert_to_PEM_cert(der))
        return pair

    def sets(self, *instances, node_id=1, tls="require", client_certificate=None, pair=None):
        """Options of a node for TLS on these plugin instances. Makes the node's certificate if there is none."""
        pair = pair or self._pair(f"node-{node_id}")
        if not os.path.exists(pair.certificate):
            self.node(node_id)
        options = {"tls": tls, "tls_certificate": pair.certificate, "tls_key": pair.key, "tls_ca": self.file}
        out = [f"plugins.{name}.{key}={value}" for name in instances for key, value in options.items()]
        return out + [
            f"plugins.{name}.tls_client_certificate={client_certificate}"
            for name in instances
            if client_certificate and name != "peer_grpc"
        ]

    def context(self, pair=None):
        """An ssl.SSLContext for a client that trusts this CA, and presents `pair`."""
        context = ssl.create_default_context(cafile=self.file)
        context.sslsocket_class = TlsSocket
        if pair:
            context.load_cert_chain(*pair)
        return context

    def grpc(self, pair=None):
        """The same as credentials for grpc_client.Client."""
        from grpc_client import grpc

        own = [harness.read(pair.key), harness.read(pair.certificate)] if pair else []
        return grpc.ssl_channel_credentials(harness.read(self.file), *own)
