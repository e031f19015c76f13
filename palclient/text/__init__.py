"""What all readers of files share: bytes to text, keys and certificates, and diagnostics."""
