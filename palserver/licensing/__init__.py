"""Who gets a seat. Pure.

Belongs here: the license service of a master, the wait queue, license and options rules.
Does not: whether this node is master at all.
"""
