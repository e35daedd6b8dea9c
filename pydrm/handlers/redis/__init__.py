"""
The kinds "redis_pubsub" and "redis_stream".
"""
