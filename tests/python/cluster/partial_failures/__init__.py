"""Nodes that fail by halves, each in a network namespace of its own."""
