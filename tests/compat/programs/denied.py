"""Print the denial message for a checkout. Arguments: SERVERNAME FEATURE."""

import sys

import palclient

try:
    palclient.checkout(sys.argv[2], servers=sys.argv[1], timeout=60)
except palclient.CheckoutDenied as denial:
    sys.stdout.write(str(denial))
