"""The parts of messages that use Python syntax, and how the command line words them."""

INI_ADVICE = "is not searched: pass ini="
EACH_PUBLISHER_KEY = "Each key in publisher_keys"
PUBLIC_KEY_ADVICE = " If you have a PublisherKey, pass publisher_keys=[key.public]."
NEEDS_PUBLISHER_KEYS = "needs publisher_keys"
AFTER_REFRESH = "after refresh() or a restart"
SERVERS_ARGUMENT = "the servers= argument"

COMMAND_LINE_WORDING = {
    INI_ADVICE: "is not searched: pass --ini ",
    EACH_PUBLISHER_KEY: "Each --publisher-key",
    PUBLIC_KEY_ADVICE: "",
    f"license_file {NEEDS_PUBLISHER_KEYS}": "--license-file needs --publisher-key",
    f"trial_file {NEEDS_PUBLISHER_KEYS}": "--trial-file needs --publisher-key",
    AFTER_REFRESH: "after a restart",
    SERVERS_ARGUMENT: "--servers",
}
