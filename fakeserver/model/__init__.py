"""Data types shared by a node's components, without I/O.

Belongs here: events, messages between nodes, settings.
Does not: seats and requests (`palserver.model`), rules about who may be master (`consensus`).
"""
