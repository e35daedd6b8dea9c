"""The deciders, which turn a command into changes or a rejection, and resource placement."""
