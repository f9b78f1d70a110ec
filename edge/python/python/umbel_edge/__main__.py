"""Entry point of the `umbel-edge` command."""

import signal
import sys

from . import _native


def main() -> int:
    """Runs the Rust command-line program in this process."""
    # Python would act on Ctrl-C only after the program has returned.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    return _native.run_program(["umbel-edge", *sys.argv[1:]])


if __name__ == "__main__":
    sys.exit(main())
