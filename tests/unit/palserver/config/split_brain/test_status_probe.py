"""Parsing a previous server's responses."""

from palserver.config.split_brain import status_probe


def test_parse_unexpired_features_omits_expired_feature():
    name = "palserver_license_expiry_timestamp_seconds"
    metrics = f'# TYPE {name} gauge\n{name}{{feature="F"}} +Inf\n{name}{{feature="G"}} 5.0\n'
    now_s = 5.0
    assert status_probe.parse_unexpired_features(metrics, now_s) == {"F"}
    # Without the metric, the features are unknown.
    assert status_probe.parse_unexpired_features("", now_s) is None
