"""A token endpoint and a table of grants, both in memory."""

import contextlib
from collections import Counter

import attrs


class Provider:
    """
    Accepts each refresh token once, and revokes the link if one is sent again. A token is "ACCOUNT/LINK:NUMBER".

    Attributes:
        repeats: Whether it returns the same access token, with its remaining lifetime, until that expires.
        excused: The links whose newest refresh token was lost in a way that the manual names.
    """

    def __init__(self, now, *, lifetime_s=3600, one_token=False, repeats=False, rotates=lambda: True):
        self.now, self.lifetime_s, self.one_token, self.repeats, self.rotates = (
            now,
            lifetime_s,
            one_token,
            repeats,
            rotates,
        )
        self.numbers, self.newest, self.expiries, self.requests = Counter(), {}, {}, Counter()
        self.revoked, self.excused = set(), set()

    def respond(self, token):
        link, _, number = token.partition(":")
        self.requests[link] += 1
        if int(number) != self.numbers[link]:
            self.revoked.add(link)
        if link in self.revoked:
            return {"error": "invalid_grant"}
        self.numbers[link] += self.rotates()
        if not (self.repeats and self.accepts(self.newest.get(link, ""), after_s=1)):
            self.newest[link] = f"{link}:access-{self.requests[link]}"
            self.expiries[self.newest[link]] = self.now() + self.lifetime_s
        expires_in = self.expiries[self.newest[link]] - self.now()
        return {
            "access_token": self.newest[link],
            "expires_in": expires_in,
            "refresh_token": f"{link}:{self.numbers[link]}",
        }

    def accepts(self, token, after_s=0):
        link = token.partition(":")[0]
        is_replaced = self.one_token and self.newest.get(link) != token
        return self.expiries.get(token, 0) > self.now() + after_s and link not in self.revoked and not is_replaced


class Table:
    """A `Store` in memory. `statement` surrounds each access."""

    def __init__(self, rows, statement=contextlib.nullcontext, check_save=lambda: None):
        self.rows, self.statement, self.check_save = rows, statement, check_save

    async def load(self, account):
        async with self.statement():
            return self.rows.get(account)

    async def set_lock(self, account, old, new):
        async with self.statement():
            if is_matched := self.rows[account].lock == old:
                self.rows[account] = attrs.evolve(self.rows[account], lock=new)
            return is_matched

    async def save(self, account, grant):
        async with self.statement():
            self.check_save()
            if is_matched := self.rows[account].lock == grant.lock:
                self.rows[account] = grant
            return is_matched
