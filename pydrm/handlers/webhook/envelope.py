"""`Envelope`: the parts of a webhook's requests that are the same for all events, with the secrets filled in."""

from collections.abc import Mapping

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.errors import Permanent, Temporary
from pydrm.handlers.fields.reader import read_held
from pydrm.handlers.fields.route import Route, route_fields
from pydrm.handlers.fields.secret_files import SecretFiles
from pydrm.handlers.fields.secrets import Secrets, is_reference
from pydrm.handlers.http.request_hook import OutgoingRequest
from pydrm.handlers.webhook.subscription import (
    WebhookSubscription,
    has_url_secrets,
    is_reserved,
    key_of,
    read_secret,
    url_references,
)
from pydrm.text.plain_values import text_of


@attrs.frozen(repr=False)
class Envelope:
    """
    Attributes:
        keys: The signing keys.
        headers: Headers to send in addition to those of Standard Webhooks.
        route: The proxy and TLS settings.
        secrets: Those in the URL and the headers.
        files: The files of all its secrets, including the keys and the proxy.
    """

    subscription: WebhookSubscription
    keys: tuple[bytes, ...]
    headers: Mapping[str, str]
    route: Route
    secrets: Secrets
    files: SecretFiles

    @classmethod
    async def held(cls, context: HoldContext) -> Envelope:
        """
        Read the secrets of the webhook of *context*. From then on, its `Redactor` removes those that are sent.

        Raises:
            Temporary: A secret is missing.
            Permanent: A secret is invalid.
        """
        references = url_references(context.resource) if has_url_secrets(context.resource) else []
        in_url = Secrets({reference[1:-1]: await read_secret(reference) for reference in references})
        subscription = read_held(context, in_url, lambda read: WebhookSubscription.of(read, in_url))
        keys, others = [], {}
        for secret in subscription.secrets:
            text = await read_secret(secret)
            if is_reference(secret):
                others[secret[1:-1]] = text
            try:
                keys.append(key_of(text))
            except ValueError as error:
                raise Permanent(f"the value of {secret if secret.startswith('{') else 'a secret'} {error}") from None
        headers = {name: await read_secret(value) for name, value in subscription.headers.items()}
        for name, value in headers.items():
            if not value.isprintable() or not value.isascii():
                raise Permanent(f"the value of the header {name} is not printable ASCII")
        in_headers = {value[1:-1]: headers[name] for name, value in subscription.headers.items() if is_reference(value)}
        sent = Secrets({**in_url.values, **in_headers})
        if sent.values:
            context.redactor.use("webhook", sent.redact)
        if "proxy" in (names := route_fields(context.resource)):
            others.update((await Secrets.held(context, ["proxy"])).values)
        files = SecretFiles({**others, **sent.values})
        return cls(subscription, tuple(keys), headers, await Route.held(context, names), sent, files)

    def keys_for(self, request: OutgoingRequest) -> tuple[bytes, ...]:
        """Check what a hook has set in *request*, and return the signing keys. Raises Temporary if it is invalid."""
        for name in filter(is_reserved, request.headers):
            # Other signature schemes use such names too.
            if not (request.secret is False and name.lower().startswith("webhook-")):
                raise Temporary(f"on_request set the header {name}, which pydrm sets itself")
        if request.secret is False:
            return ()
        if request.secret is None and self.keys:
            return self.keys
        secrets = request.secret if isinstance(request.secret, (list, tuple)) else [request.secret]
        if not secrets or not all(isinstance(secret, str) for secret in secrets):
            raise Temporary("on_request must set request.secret to a signing key, a list of keys, or False")
        try:
            return tuple(key_of(text_of(secret)) for secret in secrets)
        except ValueError as error:
            raise Temporary(f"the secret that on_request set {error}") from None
