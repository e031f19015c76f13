"""The protocol as bytes: decode and check requests, encode and sign replies. Pure."""
