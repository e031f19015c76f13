"""Read the report that FLEXnet's ``lmutil lmstat`` prints."""
