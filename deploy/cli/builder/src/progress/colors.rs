//! Colours of the display. `BUILDKIT_COLORS` changes them, and `NO_COLOR` turns them off.

const NAMES: [(&str, u8); 17] = [
    ("default", 39),
    ("black", 30),
    ("red", 31),
    ("green", 32),
    ("yellow", 33),
    ("blue", 34),
    ("magenta", 35),
    ("cyan", 36),
    ("white", 37),
    ("light-black", 90),
    ("light-red", 91),
    ("light-green", 92),
    ("light-yellow", 93),
    ("light-blue", 94),
    ("light-magenta", 95),
    ("light-cyan", 96),
    ("light-white", 97),
];

/// The meaning of a line, which determines its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Normal,
    Done,
    Cancelled,
    Warning,
    Failed,
    Output,
}

/// Parameters of the escape sequence for each style.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Colors {
    done: String,
    cancelled: String,
    warning: String,
    failed: String,
    /// `false` for a display without colours.
    pub(super) are_on: bool,
}

impl Default for Colors {
    fn default() -> Self {
        Self {
            done: "34".to_owned(),
            cancelled: "33".to_owned(),
            warning: "33".to_owned(),
            failed: "31".to_owned(),
            are_on: true,
        }
    }
}

impl Colors {
    /// Returns the colours that the environment sets. There are none if the output is no terminal.
    pub(super) fn of_terminal(is_terminal: bool) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let settings = std::env::var("BUILDKIT_COLORS").unwrap_or_default();
        Self {
            are_on: is_terminal && !no_color,
            ..Self::parse(&settings)
        }
    }

    /// Parses settings such as `run=green:error=255,0,0`. Leaves out those that it does not know, as BuildKit's
    /// clients do.
    fn parse(settings: &str) -> Self {
        let mut colors = Self::default();
        for setting in settings.split(':') {
            let Some((name, color)) = setting.split_once('=') else {
                continue;
            };
            let place = match name.trim().to_ascii_lowercase().as_str() {
                "run" => &mut colors.done,
                "cancel" => &mut colors.cancelled,
                "warning" => &mut colors.warning,
                "error" => &mut colors.failed,
                _ => continue,
            };
            if let Some(color) = parse_color(color.trim()) {
                *place = color;
            }
        }
        colors
    }

    /// Returns the text in the colour of the style.
    pub(super) fn paint(&self, style: Style, text: &str) -> String {
        let parameters = match style {
            Style::Normal => return text.to_owned(),
            Style::Done => &self.done,
            Style::Cancelled => &self.cancelled,
            Style::Warning => &self.warning,
            Style::Failed => &self.failed,
            Style::Output => "2",
        };
        if !self.are_on {
            return text.to_owned();
        }
        format!("\x1b[{parameters}m{text}\x1b[0m")
    }
}

fn parse_color(text: &str) -> Option<String> {
    let lower = text.to_ascii_lowercase();
    if let Some((_, code)) = NAMES.iter().find(|(name, _)| *name == lower) {
        return Some(code.to_string());
    }
    let parts: Vec<u8> = text
        .split(',')
        .map(|part| part.trim().parse().ok())
        .collect::<Option<_>>()?;
    match parts[..] {
        [red, green, blue] => Some(format!("38;2;{red};{green};{blue}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_change_single_colors() {
        let colors = Colors::parse("run=Green:error=255,0,10:warning=nothing:cancel=1,2:x=red:y");
        assert_eq!(colors.paint(Style::Done, "a"), "\x1b[32ma\x1b[0m");
        assert_eq!(
            colors.paint(Style::Failed, "a"),
            "\x1b[38;2;255;0;10ma\x1b[0m"
        );
        assert_eq!(colors.warning, Colors::default().warning);
        assert_eq!(colors.cancelled, Colors::default().cancelled);
    }

    #[test]
    fn colors_can_be_off() {
        let colors = Colors {
            are_on: false,
            ..Colors::default()
        };
        assert_eq!(colors.paint(Style::Failed, "a"), "a");
    }
}
