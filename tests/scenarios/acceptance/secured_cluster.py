"""A cluster of real processes with TLS between its nodes."""

from pathlib import Path
from typing import Any

from pydrm.testing.processes import ProcessCluster


class SecuredCluster(ProcessCluster):
    """Each node's configuration file names its certificate, in one directory for all."""

    def __init__(self, *arguments: Any, certificates: Path, **options: Any) -> None:
        self.certificates = certificates
        super().__init__(*arguments, **options)

    def settings(self, name: str) -> dict[str, Any]:
        files = {"tls_cert": f"{name}.pem", "tls_key": f"{name}.key", "tls_ca": "ca.pem"}
        return super().settings(name) | {field: str(self.certificates / file) for field, file in files.items()}
