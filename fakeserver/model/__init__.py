"""The values that the parts of a node pass to each other. Pure.

Belongs here: events, messages between nodes, settings.
Does not: seats and requests (`palserver.model`), rules about who may be master (`consensus`).
"""
