"""A parser for the output of FLEXnet's ``lmutil lmstat``."""
