"""`Guarded`: checks what a definition may read and use before each run of its kind; see `secret_policy`."""

from collections.abc import Callable

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.kind import InternalKind, Kind, guarded_ports, is_guarded, start_run
from pydrm.agent.handles.interface.secret_policy import SecretPolicy, has_references
from pydrm.core.state.records.resource import Resource
from pydrm.errors import Temporary
from pydrm.system.threads import to_thread


class Guarded(InternalKind):
    """
    Wraps a kind so that it only runs if the policy allows all variables and files that the resource references.

    Args:
        check_use: Raises Temporary if the resource must not get the credentials that it names.
    """

    def __init__(self, kind: Kind, readable: SecretPolicy, check_use: Callable[[HoldContext], None]) -> None:
        self._check_use = check_use
        self._kind = kind
        self._readable = readable
        self.only_guarded_sockets = is_guarded(kind)
        self.guard_ports = guarded_ports(kind)

    def validate(self, resource: Resource) -> None:
        self._kind.validate(resource)

    async def run(self, context: HoldContext) -> None:
        self._check_use(context)
        problem = ""
        if self._readable.is_limited and has_references(context.resource):
            # Use a thread, because the directory may be on a network file system.
            problem = await to_thread(self._readable.problem, context.resource)
        if problem:
            # Temporary, because another node may have other limits.
            raise Temporary(f"{problem} on node {context.node!r}")
        await start_run(self._kind, context)
