"""
The settings of a node, from arguments, `PYDRM_*` in the environment, a TOML file and defaults.
"""

from pydrm.config.config import Config

__all__ = ["Config"]
