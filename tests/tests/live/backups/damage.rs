//! A damaged target is a problem until its repair, and protection ends only on request.

use super::*;

fn problems(lab: &Lab) -> anyhow::Result<String> {
    Ok(lab.own_cli("m1", "problems --format json")?.out)
}

fn has_no_backup_problem(lab: &Lab) -> anyhow::Result<()> {
    until(60, "the backups have no problem", || {
        let listed = problems(lab)?;
        ensure!(!listed.contains("\"backup"), "{listed}");
        Ok(())
    })
    .map(drop)
}

fn remove_largest_pack(folder: &str) -> anyhow::Result<()> {
    let script = r#"rm "$(ls -S "$0"/data/*/* | head -n 1)""#;
    run("sh", &["-c", script, folder])?.ok().map(drop)
}

#[test]
fn damage_and_ended_protection_are_problems_until_they_are_settled() -> anyhow::Result<()> {
    let lab = Lab::up("backup-damage", 1, 1)?;
    let folder =
        lab.add_shelf("--without-state --all-services=false --option local.connections=1")?;
    start_shop(&lab, "-l shoal.backup=shelf")?;
    inside(&lab, "shop_db", "echo first >rows")?;
    shoal(&lab, "backup run shop_db")?;
    let first = shoal(&lab, "backup ls -q")?;
    inside(&lab, "shop_db", "head -c 3000000 /dev/urandom >table")?;
    let content = inside(&lab, "shop_db", "busybox md5sum table")?;
    shoal(&lab, "backup run shop_db")?;

    remove_largest_pack(&folder)?;
    refused(&lab, "backup check")?;
    contains(&problems(&lab)?, &["damaged", "shoal backup repair shelf"])?;
    contains(&refused(&lab, "backup prune")?, &["found damaged"])?;
    contains(
        &refused(&lab, "backup repair shelf")?,
        &["would lose", "nothing was repaired"],
    )?;
    contains(&shoal(&lab, "backup repair --force shelf")?, &["has lost"])?;
    has_no_backup_problem(&lab)?;

    contains(&shoal(&lab, "backup try shop_data")?, &["dropped the copy"])?;
    let tried = shoal(&lab, "backup ls --format {{.Tried}}")?;
    ensure!(
        tried.contains("lacks data") && tried.trim_end().ends_with('Z'),
        "{tried}"
    );
    shoal(&lab, "backup restore shop_data --as copy --node m1")?;
    let copy = lab.volume_folder("m1", "copy")?;
    let sum = run("sh", &["-c", r#"cd "$0" && md5sum table"#, &copy])?.ok()?;
    ensure!(sum.trim() == content.trim(), "{sum} {content}");

    let refresh = format!("backup restore shop_data --as copy --id {}", first.trim());
    contains(&refused(&lab, &refresh)?, &["add --replace"])?;
    shoal(&lab, &format!("{refresh} --replace"))?;
    ensure!(fs::read_dir(&copy)?.count() == 1);

    // The restore of `copy` has made no backup due, so only the trial tells that the repository is gone.
    let away = format!("{folder}.away");
    fs::rename(&folder, &away)?;
    refused(&lab, "backup try shop_data")?;
    contains(&problems(&lab)?, &["backup:shop_db"])?;
    fs::rename(&away, &folder)?;
    shoal(&lab, "backup run shop_db")?;

    shoal(&lab, "service update -d --label-rm shoal.backup shop_db")?;
    contains(&problems(&lab)?, &["no longer gets backups"])?;
    contains(
        &shoal(&lab, "backup accept shop_db")?,
        &["no longer gets backups"],
    )?;
    has_no_backup_problem(&lab)?;
    shoal(&lab, "service update -d --backup shelf shop_db")?;
    shoal(&lab, "backup run shop_db")?;
    shoal(&lab, "service update -d --backup= shop_db")?;
    has_no_backup_problem(&lab)?;
    lab.down()
}
