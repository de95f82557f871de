"""A receiver of webhooks."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()


class Hook:
    """A receiver on loopback that answers with the given codes, then with 200; 0 is silence."""

    def __init__(self, *codes):
        self.codes, self.taken, self.tried = [*codes], [], []
        self.goes_on, self.has_one = threading.Event(), threading.Event()
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                code = hook.codes.pop(0) if hook.codes else 200
                hook.tried.append(code)
                if code == 0:
                    hook.goes_on.wait()
                    return
                if code == 200:
                    hook.taken.append((dict(self.headers), body))
                    hook.has_one.set()
                self.send_response(code)
                self.send_header("Retry-After", "600" if code == 429 else "soon")
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        threading.Thread(target=self.server.serve_forever, args=(0.02,), daemon=True).start()

    @property
    def address(self):
        return f"127.0.0.1:{self.server.server_port}"

    @property
    def entry(self):
        return f"- webhook: http://{self.address}/hook\n  secret: env:HOOK_SECRET\n"

    @property
    def events(self):
        return [json.loads(body) for _, body in self.taken]

    def close(self):
        self.server.shutdown()
        self.server.server_close()
