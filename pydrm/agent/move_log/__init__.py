"""Log records about resources that changed their holder, and why."""
