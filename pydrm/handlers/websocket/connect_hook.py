"""The import path that `pydrm.handlers.http.connect_hook` had in 0.1.0."""

from pydrm.handlers.http.connect_hook import Connect, ConnectHook, ConnectHooks, HookRun

__all__ = ["Connect", "ConnectHook", "ConnectHooks", "HookRun"]
