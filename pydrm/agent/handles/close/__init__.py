"""How is a run of a handler ended, and what may finish first?"""
