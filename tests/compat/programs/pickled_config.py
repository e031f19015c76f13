"""Print pickled configuration values, after comparing them with another version's, if given."""

import pickle
import sys

from palclient import config

configuration = config.find_servername(ini="client.ini")
values = [
    configuration,
    config.ServerOverride(servername=configuration.servername),
    config.Outranking(name="LM_LICENSE_FILE", value="1@a", place="environment"),
    config.Environment(
        environ={}, application_directory=str, config_directories=tuple, registry=tuple
    ),
]
for text in sys.argv[1:]:
    assert pickle.loads(bytes.fromhex(text)) == values  # noqa: S301 - written by this program
sys.stdout.write(pickle.dumps(values).hex())
