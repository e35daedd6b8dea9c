"""
The kind "webhook": events that are delivered to subscribed urls.
"""
