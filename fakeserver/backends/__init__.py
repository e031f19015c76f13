"""Backends that run nodes as subprocesses or on in-process event loops.

Belongs here: starting, killing, freezing and stopping nodes, and their ports and folders.
Does not: what a node does once it runs (`runtime`).
"""
