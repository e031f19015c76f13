"""The Qt style sheet of the license dialog, which selects widgets by object name."""

from __future__ import annotations

from palclient.dialog.views.colors import ColorPalette, blend_colors


def build_style_sheet(colors: ColorPalette, line_height: int) -> str:
    """Build the dialog's style sheet, with sizes relative to the line height in pixels."""
    sheet = f"""
        #body, QScrollArea {{ background: {colors.surface}; border: none; margin: 0; padding: 0; }}
        #footer {{ background: {colors.panel}; border-top: 1px solid {colors.divider}; }}
        #part, QLabel {{ background: transparent; color: {colors.text}; }}
        #muted {{ color: {colors.muted}; }}
        #problem {{ color: {colors.error}; }}
        #card {{ background: {colors.panel}; border-radius: 7px; }}
        #note {{
            background: {colors.warning}; border-radius: 7px; padding: {line_height * 2 // 3}px;
        }}
        QLineEdit, QComboBox, QTreeWidget {{
            background: {colors.surface}; color: {colors.text};
            border: 1px solid {colors.border}; border-radius: 5px;
            padding: {line_height // 3 + 1}px;
            selection-background-color: {colors.accent}; selection-color: {colors.on_accent};
        }}
        QLineEdit:focus, QComboBox:focus, QTreeWidget:focus {{
            border: 2px solid {colors.accent}; padding: {line_height // 3}px;
        }}
        QComboBox {{ combobox-popup: 0; }}
        QComboBox::drop-down {{ border: none; }}
        QComboBox QAbstractItemView {{
            background: {colors.surface}; color: {colors.text};
            selection-background-color: {colors.accent}; selection-color: {colors.on_accent};
        }}
        QTreeWidget::item {{ height: {line_height * 3 // 2}px; }}
        QHeaderView, QHeaderView::section {{
            background: {colors.surface}; color: {colors.muted}; border: none;
        }}
        QHeaderView::section {{ padding: {line_height // 4}px 3px; }}
        QScrollBar {{ background: {colors.surface}; border: none; width: 6px; height: 6px; }}
        QScrollBar::handle {{ background: {colors.border}; border-radius: 3px; min-height: 20px; }}
        QScrollBar::add-line, QScrollBar::sub-line {{ width: 0; height: 0; }}
        QScrollBar::add-page, QScrollBar::sub-page {{ background: none; }}
        QProgressBar {{ background: {colors.divider}; border: none; }}
        QProgressBar::chunk {{ background: {colors.accent}; }}
    """
    for name, border, fill, text_color in (
        ("main", colors.accent, colors.accent, colors.on_accent),
        ("other", colors.border, colors.surface, colors.text),
    ):
        sheet += f"""
            #{name} {{
                background: {fill}; color: {text_color};
                border: 1px solid {border}; border-radius: 5px;
                margin: 1px; padding: {line_height * 2 // 5}px {line_height}px;
                min-width: {line_height * 4}px; outline: none;
            }}
            #{name}:focus {{
                border: 2px solid {colors.focus_ring}; border-radius: 6px; margin: 0;
            }}
            #{name}:hover {{ background: {blend_colors(fill, colors.text, 0.09)}; }}
            #{name}:pressed {{ background: {blend_colors(fill, colors.text, 0.18)}; }}
        """
    return f"""{sheet}
        #link {{
            background: transparent; color: {colors.accent}; outline: none; min-width: 0;
            border: 2px solid transparent; border-radius: 6px;
            padding: {line_height // 5}px {line_height // 2 - 2}px;
        }}
        #link:focus {{ border-color: {colors.focus_ring}; }}
        #link:hover {{ background: {colors.divider}; }}
    """
