"""The command `streamit`."""

import os
import signal
import sys

from ._cluster import CLI


def main() -> None:
    # Python ignores this signal, and the program would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execv(CLI, [str(CLI), *sys.argv[1:]])


if __name__ == "__main__":
    main()
