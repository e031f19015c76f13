"""The wire format: request decoding and validation, response encoding and signing. No I/O."""
