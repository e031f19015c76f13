"""What the license and options files allow."""
