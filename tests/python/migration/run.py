"""Runs the migration tests in their own network namespace, where port 443 is free."""

import os
import sys
from pathlib import Path

os.environ["UMBEL"] = sys.argv[1]
pytest = [
    sys.executable,
    "-B",
    "-m",
    "pytest",
    "-q",
    "-p",
    "no:cacheprovider",
    "--tb=short",
    str(Path(__file__).parent),
    *sys.argv[2:],
]
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
os.execvp("unshare", ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *pytest])
