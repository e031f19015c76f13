"""A key in the wrong form gets an error that says what to write."""

from functools import partial

import pytest

from palclient import Client, ConfigError, checkout, install_license
from palclient.issuing import PublisherKey

PUBLISHER_KEY = PublisherKey.generate()


@pytest.mark.parametrize(
    "invalid_keys", [PUBLISHER_KEY, [PUBLISHER_KEY], PUBLISHER_KEY._pair.private.public_key(), 5]
)
@pytest.mark.parametrize(
    "api_function", [partial(checkout, "CAM"), partial(install_license, ""), Client]
)
def test_wrong_publisher_keys_type_raises_with_usage_example(tmp_path, api_function, invalid_keys):
    with pytest.raises(ConfigError, match=r"publisher_keys=\[key\.public\]"):
        api_function(license_file=tmp_path / "a.lic", publisher_keys=invalid_keys)


def test_key_constructor_rejects_path_or_text_without_leaking_key(tmp_path):
    PUBLISHER_KEY.save(path := tmp_path / "key.pem")
    for argument in (path, path.read_text(), path.read_bytes(), PUBLISHER_KEY.public):
        with pytest.raises(ConfigError, match=r"load\(path\).*from_pem\(text\)") as caught:
            PublisherKey(argument)
        # Every PEM-encoded Ed25519 private key starts with these characters.
        assert "MC4CAQ" not in str(caught.value)
