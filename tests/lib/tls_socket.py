"""A TLS socket whose errors stay its own.

After a reset or a broken pipe, Python 3.15 leaves the error in the thread's queue of OpenSSL. The next read of another
socket then raises it instead of waiting for data, and a healthy connection looks closed.
"""

import contextlib
import ssl


@contextlib.contextmanager
def _own_errors():
    try:
        yield
    except ConnectionError:
        # The module has no call that only clears the queue, but this failure does.
        with contextlib.suppress(ssl.SSLError):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("none")
        raise


class TlsSocket(ssl.SSLSocket):
    do_handshake = _own_errors()(ssl.SSLSocket.do_handshake)
    read = _own_errors()(ssl.SSLSocket.read)
    send = _own_errors()(ssl.SSLSocket.send)
