"""
Decisions: what each command changes, or why it is refused; and which node gets which resource.
"""
