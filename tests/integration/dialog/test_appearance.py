"""The dialog's logo and colors."""

import pytest

from palclient.dialog.views.colors import DARK, LIGHT, choose_palette, compute_luminance
from palclient.dialog.views.icons import PNG_SIGNATURE, load_logo
from tests.support.processes.children import wait_until

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]


def compute_contrast(*colors):
    """Return the contrast ratio of two colors, as defined by WCAG."""
    darker, lighter = sorted(map(compute_luminance, colors))
    return (lighter + 0.05) / (darker + 0.05)


@pytest.mark.parametrize(
    "content, reason",
    [(None, "No such file"), (b"GIF89a", "not a PNG"), (PNG_SIGNATURE, "damaged")],
)
def test_unreadable_logo_is_skipped_with_warning(tmp_path, caplog, content, reason):
    path = tmp_path / "logo.png"
    if content:
        path.write_bytes(content)
    # The callback stands in for a toolkit that cannot decode the image.
    assert not load_logo(str(path), lambda _: False)
    wait_until(lambda: reason in caplog.text and str(path) in caplog.text, "the warning")


@pytest.mark.parametrize("background, colors", [("#d9d9d9", LIGHT), ("#33393b", DARK)])
def test_text_colors_meet_wcag_contrast_ratio(background, colors):
    assert choose_palette(background) is colors
    text_colors = (colors.text, colors.muted, colors.accent, colors.error)
    pairs = [
        (text_color, fill) for text_color in text_colors for fill in (colors.surface, colors.panel)
    ]
    for pair in (*pairs, (colors.text, colors.warning), (colors.on_accent, colors.accent)):
        # WCAG's minimum for normal text (level AA).
        assert compute_contrast(*pair) >= 4.5, pair


@pytest.mark.parametrize("colors", [LIGHT, DARK], ids=["light", "dark"])
def test_borders_and_focus_ring_meet_wcag_contrast_ratio(colors):
    for line_color in (colors.border, colors.focus_ring):
        for background in (colors.surface, colors.panel):
            assert compute_contrast(line_color, background) >= 3
