"""A license service with several orders for one feature."""

from dataclasses import replace
from datetime import date

from palclient import read_license_file, read_options_file
from palclient.licenses.validation import validate_files
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.rules.pool_lines import build_pool_lines
from tests.support.simulated.dispatcher import LICENSE_HEADER, DispatcherHarness


class MultiOrderHarness(DispatcherHarness):
    """Its license is a list with the text of each file."""

    def _read(self, lines, options):
        super()._read("FEATURE A acme 1.0 permanent 1", "")
        files = [
            replace(read_license_file((LICENSE_HEADER + text).encode()), path=f"{number}.lic")
            for number, text in enumerate(lines)
        ]
        verdict = validate_files(files, today=date(2030, 1, 1))
        assert verdict.errors == ()
        pools = build_pool_lines(verdict.license)
        self.rules = (
            build_option_rules(read_options_file(options.encode()), pools) if options else None
        )
        self.config = replace(self.config, features=dict.fromkeys(pools, 0), lines=pools)
        self.taken = getattr(self, "taken", 0)

    def checkout_until_denied(self, who="", **asked):
        """Take single seats until one is refused, and return how many there were."""
        for granted in range(500):
            self.taken += 1
            if self.checkout(f"id{self.taken}", who or f"user{self.taken}", **asked) != 201:
                return granted
        raise AssertionError("the seats do not end")

    def pool_usage(self, feature="A"):
        """Return what the usage report says of a feature."""
        (found,) = (
            each for each in self.service.summarize_pools(self.now) if each["feature"] == feature
        )
        return found


def package_lines(components, end, count, more=""):
    return f'PACKAGE S acme 1.0 COMPONENTS="{components}" {more}\nFEATURE S acme 1.0 {end} {count}'
