"""Which parts of a hook's values and messages are redacted."""

import json

import pytest

from pydrm.handlers.fields.secrets import Secrets
from pydrm.handlers.http.hook_values import HookSecrets
from pydrm.text.credentials import LaterSecrets, SentSecrets, keywords_in, possible_secrets

FIRST, RENEWED = "first-4f1d8a6b93c07e25", "renewed-7c1e94b0d25a6f38"
LOGIN = {"op": "hello", "at": FIRST}


def sent(login=(LOGIN,), later=()):
    secrets = SentSecrets()
    for is_login, messages in ((True, login), (False, later)):
        for message in messages:
            secrets.add(message if isinstance(message, (str, bytes)) else json.dumps(message), is_login=is_login)
    return secrets


def shown(text, secrets=(), subscribe=None):
    return HookSecrets.of(Secrets(), "x", lambda: ("ws://h", [subscribe]), (), lambda: secrets).redact(text)


@pytest.mark.parametrize(
    "message",
    [
        {"p": "hunter"},
        {"op": "hello", "args": ["ann", "hunter"]},
        {"inner": json.dumps({"p": "hunter"})},
        {"image": "x" * 250_000, "numbers": [*range(100_000, 200_000)], "p": "hunter"},
        {"passphrase": "a hunter in green"},
        {"Cookie": "a=b; c=d; e=f; hunter"},
        "HELLO ann hunter",
        "CONNECT user ann password hunter",
        b'{"p":"hunter"}',
    ],
    ids=range(9),
)
def test_any_value_of_a_login_is_redacted(message):
    assert shown("bad hunter", sent([message])) == shown("bad hunter", subscribe=[message]) == "bad {x}"


def test_plain_words_of_a_query_stay_readable():
    query = {"type": "subscribe", "payload": {"query": 'subscription { orders (shop: "acme" ) { author } }'}}

    text = shown("""subscribe: no 'orders' or 'author' on type 'Subscription' for "acme".""", sent([query]))

    assert text == "subscribe: no 'orders' or 'author' on type 'Subscription' for {x}."


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "renewal",
    [
        {"op": "renew", "accessToken": RENEWED},
        {"op": "renew", "auth": {"value": RENEWED}},
        {"op": "reauth", "args": [RENEWED]},
        {"op": "renew", "at": RENEWED},
        {"headers": {"Authorization": f"Bearer {RENEWED}"}},
        {"image": "x" * 250_000, "token": RENEWED},
        f'42["auth","{RENEWED}"]',
        f"AUTH {RENEWED}",
    ],
    ids=range(8),
)
def test_renewed_token_is_redacted_whatever_follows(renewal):
    later = [{"op": "set", "key": f"name-{number}", "seq": number} for number in range(1000)]

    assert shown(f"{FIRST}/{RENEWED}", sent(later=[renewal, *later])) == "{x}/{x}"


def test_data_after_the_login_stays_readable():
    order = {"op": "order", "symbol": "BTC-USD", "id": "0b5e7c1a-93d4-4f6e", "at": "noon", "token": RENEWED}

    text = "order 0b5e7c1a-93d4-4f6e at noon: BTC-USD is halted"

    assert shown(text, sent(later=[order])) == text


def test_the_two_newest_values_of_a_key_are_kept():
    secrets = sent(later=[{"token": token} for token in ("one1", "two2", "three3", "three3")])

    assert shown("one1 two2 three3", secrets) == "one1 {x} {x}"


@pytest.mark.costly
def test_token_at_the_end_of_a_long_login_is_redacted():
    login = [*({"symbol": f"symbol-{number}"} for number in range(1000)), {"token": RENEWED}]

    assert shown(RENEWED, sent(login)) == "{x}"


def test_huge_token_is_redacted():
    token = "".join(map(str, range(20_000)))

    assert shown(f"bad {token}", sent([{"token": token}])).startswith("bad {x}")
    assert not any(map(str.isdigit, shown(f"bad {token}", subscribe=token)))


@pytest.mark.costly
def test_the_secrets_are_bounded_whatever_is_sent():
    messages = [{f"token{n}": f"{n}" * 50_000, "words": [f"word {n} {m}" for m in range(600)]} for n in range(100)]

    for secrets in ([*sent(messages, messages)], possible_secrets([messages])):
        assert len(secrets) < 600
        assert sum(map(len, secrets)) < 200_000


def test_signed_orders_of_the_app_do_not_displace_its_renewed_token():
    later = LaterSecrets()
    orders = [{"op": "order", "symbol": "btc-usd", "signature": f"signed-{number}"} for number in range(200)]

    for message in map(json.dumps, [{"op": "renew", "token": RENEWED}, *orders]):
        later.add(message, keywords_in(message))

    assert set(later) == {RENEWED, "signed-198", "signed-199"}


@pytest.mark.parametrize(
    "message", ['{"op": "order"}', b"\xff ping", "token " + "x" * 40_000], ids=["plain", "binary", "huge"]
)
def test_ordinary_or_huge_message_is_not_kept(message):
    assert not keywords_in(message)
