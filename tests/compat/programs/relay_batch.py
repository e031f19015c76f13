"""Print the messages of a relay batch as JSON. The argument is the batch in hexadecimal."""

import json
import sys

from palserver.triad.messaging.messages import split_batch

json.dump([data for data, _ in split_batch(bytes.fromhex(sys.argv[1]))], sys.stdout)
