"""Installs pydrm and its extras, with each dependency pinned to its lower bound in setup.cfg. For `tox -e lowest`."""

import configparser
import re
import subprocess
import sys

setup = configparser.ConfigParser(interpolation=None)
setup.read("setup.cfg")
extras = [lines for name, lines in setup["options.extras_require"].items() if name not in ("all", "dev")]

pins = []
for requirement in filter(None, "\n".join([setup["options"]["install_requires"], *extras]).splitlines()):
    bound = re.match(r"([^<>=]+)[>=]=([\w.]+)[^;]*(;.*)?", requirement)
    if bound is None:
        sys.exit(f"setup.cfg: {requirement} needs a lower bound, right after its name")
    pins.append(f"{bound[1]}=={bound[2]}{bound[3] or ''}")

sys.exit(subprocess.call([sys.executable, "-m", "pip", "install", "--editable", ".[all]", *pins]))
