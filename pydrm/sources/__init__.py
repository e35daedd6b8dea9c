"""
Sources: lists of resources that are fetched from a web server, from a file, or by an app's plugin.

A source is itself a resource, whose kind starts with "source.". Its holder fetches the list periodically, and adds,
updates and removes resources to keep the cluster in sync with it.
"""
