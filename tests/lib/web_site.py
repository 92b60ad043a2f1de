"""A web site on loopback that has the same page at every address."""

import http.server
import threading


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(self.server.html.encode())

    def log_message(self, *_):
        pass


class Site(http.server.ThreadingHTTPServer):
    """It serves until the end of its `with`. With `tls`, the ssl.SSLContext of a server, it uses HTTPS."""

    def __init__(self, html, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.html, self.port = html, self.server_port
        if tls:
            # A browser opens connections that it may never use, so the handshake must not block `accept`.
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def handle_error(self, *_):
        """A browser drops connections at any time."""

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
