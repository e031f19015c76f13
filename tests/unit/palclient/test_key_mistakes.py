"""A key in the wrong form gets an error that says what to write."""

from functools import partial

import pytest

from palclient import Client, ConfigError, checkout, install_license
from palclient.issuing import PublisherKey

KEY = PublisherKey.generate()


@pytest.mark.parametrize("keys", [KEY, [KEY], KEY._pair.private.public_key(), 5])
@pytest.mark.parametrize("call", [partial(checkout, "CAM"), partial(install_license, ""), Client])
def test_a_key_object_is_no_list_of_public_keys(tmp_path, call, keys):
    with pytest.raises(ConfigError, match=r"publisher_keys=\[key\.public\]"):
        call(license_file=tmp_path / "a.lic", publisher_keys=keys)


def test_a_key_is_not_made_of_a_text_and_the_text_is_not_shown(tmp_path):
    KEY.save(path := tmp_path / "key.pem")
    for given in (path, path.read_text(), path.read_bytes(), KEY.public):
        with pytest.raises(ConfigError, match=r"load\(path\).*from_pem\(text\)") as caught:
            PublisherKey(given)
        assert "MC4CAQ" not in str(caught.value)
