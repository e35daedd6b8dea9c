"""`ResourceManager` and the node that it runs."""

import sys

from pydrm.manager.api import budgets, settings, voters, webhooks
from pydrm.manager.manager import ResourceManager

__all__ = ["ResourceManager"]

# Version 0.1.0 documented these modules directly below this package.
for _module in (budgets, settings, voters, webhooks):
    sys.modules[f"{__name__}.{_module.__name__.rpartition('.')[2]}"] = _module
