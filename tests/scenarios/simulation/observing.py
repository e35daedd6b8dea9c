"""Runs a test's code on a simulated node, to see a fault as the node does."""

import asyncio


def start_task(cluster, name, coroutine):
    loop = cluster.nodes[name].host.app
    tasks = []
    loop.call_soon(lambda: tasks.append(loop.create_task(coroutine)))
    cluster.run(0.001)
    return tasks[0]


def outcome(cluster, name, coroutine):
    """Return the result of *coroutine* on the node *name*. Raise its error, or TimeoutError after 0.1 s."""
    task = start_task(cluster, name, asyncio.wait_for(coroutine, 0.1))
    cluster.run(0.15)
    return task.result()


def dial(cluster, source, target):
    """Return how the cluster port of *target*, which is a node or an IP address, responds to *source*."""
    ip = cluster._addresses.get(target, target).partition(":")[0]
    try:
        outcome(cluster, source, cluster.nodes[source].host.app.create_connection(asyncio.Protocol, ip, 7000))
    except ConnectionRefusedError:
        return "refused"
    except TimeoutError:
        return "silent"
    return "accepted"
