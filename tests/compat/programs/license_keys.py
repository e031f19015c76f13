"""Print the key file's path and each license key's last renewal outcome, as a release reads them.

Arguments: the license file, the computer's UUID, and any features to deactivate first.
"""

import json
import sys

import palclient
from palclient.platforms import machine

if palclient.__version__ == "0.5.0":
    from palclient.dialog import kept_keys
    from palclient.dialog.shop import Shop as Keyring
elif palclient.__version__ == "0.6.0":
    from palclient.keys import kept_keys
    from palclient.keys.keyring import Keyring
elif palclient.__version__ == "0.7.0":
    from palclient.client.local import kept_keys
    from palclient.keys.keyring import Keyring
else:
    from palclient.client.sources.local import key_store as kept_keys
    from palclient.keys.keyring import Keyring

license_file, uuid, *deactivated = sys.argv[1:]
machine.read_firmware_uuid = uuid.__str__
for feature in deactivated:
    product = palclient.Product(feature, activate=print, deactivate=lambda *_: None)
    Keyring(product, license_file, (), feature, "1.0").deactivate()
outcomes = {
    key: stored_key.outcome.value for key, stored_key in kept_keys.read_keys(license_file).items()
}
json.dump({"path": str(kept_keys._find_file(license_file)), "outcomes": outcomes}, sys.stdout)
