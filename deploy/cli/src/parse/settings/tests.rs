//! Holds the flags and the manual against the rows. `SHOAL_BLESS=1` writes the manual's tables.

use shoal_proto::extension::Allowed;
use shoal_proto::spec::{ClusterSpec, ServiceSpec};

use super::*;

const HEAD: &str = "| label | values | default | meaning |\n|---|---|---|---|\n";

#[test]
fn every_flag_sets_its_label() {
    fn check<S: Extended>() {
        let command =
            crate::parse::flags::adapt(SettingFlags::<S>::augment_args(Command::new("x")));
        for row in S::extensions().filter(|row| row.flag != Flag::None) {
            let flag = format!("{}={}", row.label.replace("shoal.", "--"), row.example);
            let matches = command.clone().try_get_matches_from(["x", &flag]).unwrap();
            let given = SettingFlags::<S>::from_arg_matches(&matches).unwrap().given;
            assert_eq!(
                given,
                Labels::from([(row.label.into(), row.example.into())])
            );
        }
    }
    check::<ServiceSpec>();
    check::<ClusterSpec>();
}

/// A label keeps the link that it has on the page, so that pages can move without a change of the rows.
fn table<S: Extended>(page: &str, has_deployers: bool) -> String {
    let mut table = HEAD.to_owned();
    for row in S::extensions() {
        let label = format!("`{}`", row.label);
        let link = format!("[{label}](");
        let mut cells = page.split('|').map(str::trim);
        let label = cells.find(|cell| cell.starts_with(&link)).unwrap_or(&label);

        let help = row.help.replace(" (e.g.", ";");
        let meaning = help.split(';').next().unwrap();
        let secret = if row.is_secret { "; secret" } else { "" };
        let rights = match row.deployer {
            Allowed::Nothing if has_deployers => "; only for admins".to_owned(),
            Allowed::Any | Allowed::Nothing => String::new(),
            Allowed::Only(values, _) => format!("; deployers: only {values}"),
            Allowed::GrantedHosts => "; deployers: only granted hosts".to_owned(),
            Allowed::NoShorterRetention => "; deployers: only longer".to_owned(),
        };
        table += &format!(
            "| {label} | {} | {} | {meaning}{secret}{rights} |\n",
            row.values, row.default
        );
    }
    table.trim_end().to_owned()
}

#[test]
fn the_manual_names_every_setting() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/settings.md");
    let page = std::fs::read_to_string(path).unwrap();
    let tables = [
        table::<ServiceSpec>(&page, true),
        table::<ClusterSpec>(&page, false),
    ];

    let mut paragraphs = Vec::from_iter(page.split("\n\n"));
    let mut places = paragraphs.iter_mut().filter(|text| text.starts_with(HEAD));
    for table in &tables {
        *places.next().expect("a table for each kind of spec") = table;
    }

    let derived = paragraphs.join("\n\n");
    if std::env::var_os("SHOAL_BLESS").is_some() {
        std::fs::write(path, derived).unwrap();
    } else {
        assert_eq!(page, derived, "SHOAL_BLESS=1 writes {path}");
    }
}
