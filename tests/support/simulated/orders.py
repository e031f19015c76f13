"""A dispatcher harness for several license files (orders) that cover the same feature."""

from dataclasses import replace
from datetime import date

from palclient import read_license_file, read_options_file
from palclient.licenses.validation import validate_files
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.rules.pool_lines import build_pool_lines
from tests.support.simulated.dispatcher import LICENSE_HEADER, DispatcherHarness


class MultiLicenseDispatcherHarness(DispatcherHarness):
    """A `DispatcherHarness` whose ``lines`` are a list with the text of each license file."""

    def _load_files(self, lines, options):
        """Validate and join the license texts in ``lines``, then build the config and rules."""
        # Build the base config from a placeholder license, whose pools are replaced below.
        super()._load_files("FEATURE A acme 1.0 permanent 1", "")
        files = [
            replace(read_license_file((LICENSE_HEADER + text).encode()), path=f"{number}.lic")
            for number, text in enumerate(lines)
        ]
        validation = validate_files(files, today=date(2030, 1, 1))
        assert validation.errors == ()
        pools = build_pool_lines(validation.license)
        self.rules = build_option_rules(
            read_options_file(options.encode()) if options else None, pools
        )
        self.config = replace(self.config, features=dict.fromkeys(pools, 0), lines=pools)
        # Keep counting after a reread, so that generated lease IDs stay unique.
        self._checkout_count = getattr(self, "_checkout_count", 0)

    def checkout_until_denied(self, holder="", **fields):
        """Repeat a checkout until it is denied, and return the number of grants.

        Each checkout is for a new user, unless ``holder`` is given.
        """
        for granted in range(500):
            self._checkout_count += 1
            if (
                self.checkout(
                    f"id{self._checkout_count}", holder or f"user{self._checkout_count}", **fields
                )
                != 201
            ):
                return granted
        raise AssertionError("500 checkouts were granted without a denial")

    def pool_usage(self, feature="A"):
        """Return a feature's entry in the usage report."""
        (usage,) = (
            pool for pool in self.service.summarize_pools(self.now) if pool["feature"] == feature
        )
        return usage


def package_lines(components, expiry, count, attributes=""):
    """Return the license lines that define package S and grant ``count`` seats of it."""
    return (
        f'PACKAGE S acme 1.0 COMPONENTS="{components}" {attributes}\n'
        f"FEATURE S acme 1.0 {expiry} {count}"
    )
