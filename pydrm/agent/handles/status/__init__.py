"""What does a handle report, in its row and in the logs?"""
