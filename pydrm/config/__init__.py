"""
Node configuration, read from arguments, `PYDRM_*` environment variables, a TOML file and defaults.
"""

from pydrm.config.config import Config

__all__ = ["Config"]
