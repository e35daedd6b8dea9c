"""The configuration surface: each setting's name in the file and the environment, its parsed value and its default."""

import tempfile
from pathlib import Path

import attrs

from pydrm import Resource
from pydrm.config import Config
from tests.scenarios.compatibility.python_names import Facts, plain

FILE = """
[pydrm]
cluster = "orders"
node = "a"
bind = "0.0.0.0:7001"
advertise = "10.0.0.1:7001"
admin = "127.0.0.1:8001"
role = "voter"
data_dir = "var/a"
tls_cert = "a.pem"
tls_key = "a.key"
tls_ca = "ca.pem"
insecure = false
lease_ttl = 3
drain_timeout = 4.5
stall_timeout = 6
on_unfenced = "token"
give_up_after = 7
quarantine = 8
checkpoint_interval = 9
readable_variables = ["APP_"]
readable_directories = ["/run/secrets"]

[pydrm.peers]
b = "10.0.0.2:7001"
c = "10.0.0.3:7001"

[[pydrm.resources]]
id = "trades"
kind = "websocket"
url = "wss://stream.example.com/trades"

[[pydrm.sources]]
id = "customers"
kind = "http"
url = "https://api.example.com/customers"

[pydrm.budgets."api.example.com"]
connects_per_second = 1
connections = 2
requests_per_second = 3.5
sessions_per_day = 4
"""

VARIABLES = {
    "PYDRM_CLUSTER": "orders",
    "PYDRM_NODE": "a",
    "PYDRM_BIND": "0.0.0.0:7001",
    "PYDRM_ADVERTISE": "10.0.0.1:7001",
    "PYDRM_ADMIN": "127.0.0.1:8001",
    "PYDRM_ROLE": "voter",
    "PYDRM_DATA_DIR": "var/a",
    "PYDRM_TLS_CERT": "a.pem",
    "PYDRM_TLS_KEY": "a.key",
    "PYDRM_TLS_CA": "ca.pem",
    "PYDRM_INSECURE": "false",
    "PYDRM_LEASE_TTL": "3",
    "PYDRM_DRAIN_TIMEOUT": "4.5",
    "PYDRM_STALL_TIMEOUT": "6",
    "PYDRM_ON_UNFENCED": "token",
    "PYDRM_GIVE_UP_AFTER": "7",
    "PYDRM_QUARANTINE": "8",
    "PYDRM_CHECKPOINT_INTERVAL": "9",
    "PYDRM_READABLE_VARIABLES": "APP_, SERVICE_",
    "PYDRM_READABLE_DIRECTORIES": "/run/secrets",
    "PYDRM_PEERS": "b=10.0.0.2:7001, c=10.0.0.3:7001",
}


# Fields that later versions have added, with their defaults.
_ADDED = [("connections_per_node", 0)]


def settings_facts() -> Facts:
    """Read-only: nothing listens, connects or is looked up."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "pydrm.toml")
        path.write_text(FILE, encoding="utf-8")
        in_file = Config.load(path)
    in_environment = Config.load(environ=VARIABLES)
    nothing_said = Config.load(cluster="orders", node="a")
    for field in attrs.fields(Config):
        if field.name.startswith("_"):
            continue
        yield f"the setting {field.name} in FILE", _shown(getattr(in_file, field.name))
        if f"PYDRM_{field.name.upper()}" in VARIABLES:
            yield f"the setting {field.name} in VARIABLES", _shown(getattr(in_environment, field.name))
        yield f"the setting {field.name} left out", _shown(getattr(nothing_said, field.name))


def _shown(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_shown, value))}]"
    if isinstance(value, Resource):
        return repr(value.to_dict())
    if hasattr(value, "__struct_fields__"):
        fields = {name: getattr(value, name) for name in value.__struct_fields__}
        return repr({name: field for name, field in fields.items() if (name, field) not in _ADDED})
    return repr(dict(value)) if hasattr(value, "keys") else plain(value)
