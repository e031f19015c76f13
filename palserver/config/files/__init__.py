"""Load and validate the license, options, key and certificate files."""
