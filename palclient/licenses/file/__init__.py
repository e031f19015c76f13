"""License files in FLEXnet's format: lines to tokens, tokens to values, checks, signatures."""
