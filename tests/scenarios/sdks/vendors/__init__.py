"""
Fakes of Telegram, Slack and Discord, with their vendors' documented errors. They need no SDK.

Each sends numbered messages such as "ann 1" to its accounts, and records who consumes them and what is acknowledged.
A token ends in "ACCOUNT-NODE".
"""

from tests.scenarios.sdks.vendors.base import Account, Vendor
from tests.scenarios.sdks.vendors.discord import Discord
from tests.scenarios.sdks.vendors.slack import Slack
from tests.scenarios.sdks.vendors.telegram import Telegram

__all__ = ["Account", "Discord", "Slack", "Telegram", "Vendor"]
