"""The ttk styles and header icon of the license dialog. The application's styles are unchanged."""

from __future__ import annotations

import sys
import tkinter as tk
from contextlib import suppress
from math import ceil
from tkinter import font, ttk
from typing import Any

from palclient.dialog.views.colors import blend_colors, choose_palette
from palclient.dialog.views.icons import draw_arrow, draw_box, draw_icon, load_logo, shrink_image

_FILL = {"sticky": "nsew"}


class DialogTheme:
    """The dialog's colors, sizes and ttk styles. All sizes scale with the default font.

    Attributes:
        label_font: The font of the application's ttk labels.
        line_height: The height of a line of text, in pixels.
        row_height: The height of a table row, in pixels.
        hairline: The width of a thin line, in pixels.
        link_padding: The horizontal padding of a link, in pixels.
    """

    def __init__(self, toplevel: tk.Toplevel) -> None:
        self._tcl = toplevel.tk
        # Typed as Any, because ttk's stubs do not accept options unpacked from a dict.
        self._style: Any = ttk.Style(toplevel)
        self.font = font.nametofont("TkDefaultFont", toplevel)
        themed_font = self._style.lookup("TLabel", "font")
        option_font = self._tcl.call("option", "get", toplevel, "font", "Font")
        self.label_font = str(option_font) or str(themed_font) or "TkDefaultFont"
        heading_size = round(self.font.actual("size") * 1.4)
        self.heading_font = (self.font.actual("family"), heading_size, "bold")
        self.line_height = self.font.metrics("linespace")
        self.row_height = self.line_height * 3 // 2
        self.hairline = max(1, round(self.line_height / 17))
        self.link_padding = self.line_height // 2
        background = self._style.lookup("TLabel", "background") or toplevel["background"]
        # Tk reports 16 bits per channel.
        background_rgb = bytes(channel >> 8 for channel in toplevel.winfo_rgb(background))
        self.colors = choose_palette(background_rgb.hex())
        self._prefix = f"Palclient{self.line_height}x{self.colors.surface[1:]}"
        # Tk cannot delete elements, so later windows with the same font and palette reuse them.
        if f"{self._prefix}Main" not in self._style.element_names():
            self._create_button_styles()
            field_box = self._create_field_box()
            self._create_input_styles(field_box)
            self._create_frame_styles()
            self._create_table_style(field_box)
            self._create_scrollbar_style()

    def get_style_name(self, variant: str, widget_class: str) -> str:
        """Return the full name of one of the dialog's styles, such as ``("Main", "TButton")``."""
        return f"{self._prefix}{variant}.{widget_class}"

    def _create_box_element(
        self, name: str, background: str, layers_by_state: dict[str, list[tuple[str, int]]]
    ) -> str:
        """Create a ttk element that draws a rounded box, and return its full name.

        ``layers_by_state`` maps a widget state, such as ``"focus"``, to the (color, inset) of the
        box's border and fill. Tk uses the first matching state, and the last entry as the default.
        """
        radius = 7 * self.hairline
        image_specs = []
        for index, (state, layers) in enumerate(layers_by_state.items()):
            scaled_layers = [(color, inset * self.hairline) for color, inset in layers]
            png = draw_box(radius, background, scaled_layers)
            image_specs.append((*state.split(), self._create_image(f"{name}{index}", png)))
        *state_images, default_image = image_specs
        element = f"{self._prefix}{name}"
        size = 2 * radius
        options = {"border": radius, "padding": 0, "width": size, "height": size, **_FILL}
        self._style.element_create(element, "image", *default_image, *state_images, **options)
        return element

    def _create_image(self, name: str, png: bytes) -> str:
        return str(self._tcl.call("image", "create", "photo", self._prefix + name, "-data", png))

    def _create_style(self, name: str, element: str, *children: Any, **options: Any) -> None:
        """Create a ttk style that draws ``element``, with the padded ``children`` inside it."""
        padding = ("padding", {**_FILL, "children": list(children)})
        element_options = {**_FILL, "children": [padding]} if children else _FILL
        self._style.layout(name, [(element, element_options)])
        self._style.configure(name, **options)
        # Override the theme's colors for states such as "active", which would clash with ours.
        for option in ("foreground", "background"):
            if option in options:
                self._style.map(name, **{option: [("!invalid", options[option])]})

    def _create_button_styles(self) -> None:
        colors = self.colors
        line_height = self.line_height
        link_padding = (self.link_padding, line_height // 3)
        button_padding = (line_height, line_height * 3 // 5)
        for variant, background, border, fill, text_color in (
            ("Main", colors.panel, colors.accent, colors.accent, colors.on_accent),
            ("Secondary", colors.panel, colors.border, colors.surface, colors.text),
            ("Inline", colors.surface, colors.border, colors.surface, colors.text),
            ("Link", colors.surface, None, colors.surface, colors.accent),
            ("PanelLink", colors.panel, None, colors.panel, colors.accent),
        ):
            is_link = border is None
            layers_by_state = self._build_button_layers(border, fill)
            self._create_style(
                self.get_style_name(variant, "TButton"),
                self._create_box_element(variant, background, layers_by_state),
                ("label", _FILL),
                foreground=text_color,
                background=background,
                font="TkDefaultFont",
                anchor="center",
                width=0 if is_link else -9,  # A negative width is a minimum, in characters.
                padding=link_padding if is_link else button_padding,
            )

    def _build_button_layers(
        self, border: str | None, fill: str
    ) -> dict[str, list[tuple[str, int]]]:
        """Return the (color, inset) layers of a button in each state, with and without focus."""
        layers_by_state = {}
        for state, shading in (("pressed", 0.18), ("active", 0.09), ("", 0.0)):
            shaded_fill = blend_colors(fill, self.colors.text, shading)
            layers = [(border or shaded_fill, 2), (shaded_fill, 3)]
            layers_by_state[f"{state} focus"] = [(self.colors.focus_ring, 0), *layers]
            layers_by_state[state] = layers
        return layers_by_state

    def _create_field_box(self) -> str:
        """Create the border element that input fields and the table share."""
        colors = self.colors
        layers_by_state = {
            "focus": [(colors.accent, 1), (colors.surface, 3)],
            "": [(colors.border, 2), (colors.surface, 3)],
        }
        return self._create_box_element("Field", colors.surface, layers_by_state)

    def _create_input_styles(self, field_box: str) -> None:
        """Create the styles of the text field and the drop-down list."""
        colors = self.colors
        arrow_element = f"{self._prefix}.downarrow"
        arrow_png = draw_arrow(self.line_height, colors.muted, colors.surface)
        self._style.element_create(arrow_element, "image", self._create_image("Arrow", arrow_png))
        text_colors = {"foreground": colors.text, "background": colors.surface}
        for widget_class, extra_elements in (
            ("TEntry", []),
            ("TCombobox", [(arrow_element, {"side": "right", "sticky": ""})]),
        ):
            name = self.get_style_name("Field", widget_class)
            self._create_style(name, field_box, *extra_elements, ("textarea", _FILL), **text_colors)
            self._style.configure(name, padding=self.line_height * 3 // 5, insertcolor=colors.text)
            self._style.map(
                name,
                selectbackground=[("focus", colors.accent), ("!focus", colors.surface)],
                selectforeground=[("focus", colors.on_accent), ("!focus", colors.text)],
            )

    def _create_frame_styles(self) -> None:
        for variant, fill in (("Card", self.colors.panel), ("Note", self.colors.warning)):
            box = self._create_box_element(variant, self.colors.surface, {"": [(fill, 0)]})
            self._create_style(self.get_style_name(variant, "TFrame"), box)

    def _create_table_style(self, field_box: str) -> None:
        name = self.get_style_name("Table", "Treeview")
        self._create_style(
            name,
            field_box,
            ("Treeview.treearea", _FILL),
            foreground=self.colors.text,
            background=self.colors.surface,
            rowheight=self.row_height,  # Tk 8.6 does not scale rows with the font.
            padding=self.line_height // 3,
        )
        self._style.layout(f"{name}.Heading", [("padding", {"children": [("text", _FILL)]})])
        self._style.configure(
            f"{name}.Heading",
            foreground=self.colors.muted,
            font="TkDefaultFont",
            padding=(4, self.line_height // 4),
        )

    def _create_scrollbar_style(self) -> None:
        """Create the style of a thin scrollbar without arrows."""
        colors = self.colors
        # ttk identifies a scrollbar's elements by the suffixes of their names.
        trough = self._create_box_element("Bar.trough", colors.surface, {"": []})
        thumb = self._create_box_element("Bar.thumb", colors.surface, {"": [(colors.border, 4)]})
        self._style.layout(
            self.get_style_name("Bar", "Vertical.TScrollbar"),
            [(trough, {**_FILL, "children": [(thumb, _FILL)]})],
        )


class HeaderIcon:
    """The image beside the heading: a status icon, or the publisher's logo with a status badge."""

    def __init__(self, toplevel: tk.Toplevel, theme: DialogTheme, logo_path: str) -> None:
        """Create the Tk images that display the page's icon and the publisher's logo."""
        self._tcl = toplevel.tk
        self._background = theme.colors.surface
        self.size = theme.line_height * 7 // 2
        self.image = self._create_image()  # The composed image that the window displays.
        self._logo = self._create_image()  # The logo at its original size.
        self._scratch = self._create_image()  # A temporary buffer for scaling and compositing.
        self._has_logo = bool(logo_path) and load_logo(logo_path, self._decode_logo)
        # On macOS, this would replace the application's Dock icon.
        if self._has_logo and sys.platform != "darwin":
            self._tcl.call("wm", "iconphoto", toplevel, self._logo)

    def _create_image(self) -> str:
        return str(self._tcl.call("image", "create", "photo"))

    def _decode_logo(self, png: bytes) -> bool:
        """Decode the logo and scale it to the icon size. Return False if Tk cannot read it."""
        call = self._tcl.call
        with suppress(tk.TclError):
            call(self._logo, "put", png, "-format", "png")
            dimensions = self._get_logo_size()
            # Let Tk scale it roughly to 2-8 times the final size, which is enough for smoothing.
            subsample = max(1, max(dimensions) // (4 * self.size))
            zoom = ceil(2 * self.size / max(dimensions))
            width, height = (ceil(length / subsample) * zoom for length in dimensions)
            call(self._scratch, "put", self._background, "-to", 0, 0, width, height)
            call(self._scratch, "copy", self._logo, "-subsample", subsample, "-zoom", zoom)
            ppm = call(self._scratch, "data", "-format", "ppm")
            rgb_pixels = ppm[-width * height * 3 :]  # Skip the header.
            self._set_image_data(self._logo, shrink_image(rgb_pixels, width, self.size))
            return True
        return False

    def _get_logo_size(self) -> list[int]:
        return [int(self._tcl.call("image", side, self._logo)) for side in ("width", "height")]

    def _set_image_data(self, image: str, png: bytes) -> None:
        self._tcl.call("image", "create", "photo", image, "-data", png)

    def draw(self, icon: str) -> None:
        """Draw the named icon, such as ``warning``, alone or as a badge on the logo."""
        if not self._has_logo:
            self._set_image_data(self.image, draw_icon(icon, self.size, self._background))
            return
        self._tcl.call(self.image, "blank")
        left, top = ((self.size - length) // 2 for length in self._get_logo_size())
        self._tcl.call(self.image, "copy", self._logo, "-to", left, top)
        if icon != "information":
            badge_size = self.size // 2
            offset = self.size - badge_size * 3 // 4  # Overlap the bottom right corner.
            self._set_image_data(self._scratch, draw_icon(icon, badge_size, self._background))
            self._tcl.call(self.image, "copy", self._scratch, "-to", offset, offset)

    def close(self) -> None:
        """Delete the images, which Tk does not free with the window."""
        self._tcl.call("image", "delete", self.image, self._logo, self._scratch)
