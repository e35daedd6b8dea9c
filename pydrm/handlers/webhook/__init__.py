"""
The "webhook" kind: events that are delivered to subscribed URLs.
"""
