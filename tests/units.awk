# Part of tests/run: lists the unit tests in the given Rust files, so that no crate is built only to be asked for them.
# Each line has a test's full name, and the arguments that let cargo build it.

# Sets `target` to cargo's arguments for a file, and `module` to the file's path in that target.
function locate(file,    folder, manifest, line, words, package, program, library) {
  match(file, /\/src\/|\/tests\/server[.\/]/)
  folder = substr(file, 1, RSTART)
  module = substr(file, RSTART + RLENGTH)

  # The first name in a manifest is the package's, and the last one is that of its program.
  manifest = folder "Cargo.toml"
  while ((getline line <manifest) > 0) {
    if (split(line, words, "\"") == 3 && words[1] == "name = ") {
      program = words[2]
      if (!package) package = program
    }
  }
  close(manifest)

  library = folder "src/lib.rs"
  if (file !~ /\/src\//) {
    target = "--test=server"
  } else if (split(module, words, "/") > 2 && words[1] == "bin") {
    target = "--bin=" words[2]
    sub(/^bin\/[^\/]*\//, "", module)
  } else {
    target = (getline line <library) >= 0 ? "--lib" : "--bin=" program
    close(library)
  }
  target = "--package=" package " " target

  sub(/^((lib|main)\.)?rs$/, "", module)
  sub(/\.rs$/, "/", module)
  gsub(/\//, "::", module)
}

FNR == 1 { locate(FILENAME); split("", inner) }

# The sources are formatted, so the indentation tells where a module ends.
{ depth = (match($0, /[^ ]/) - 1) / 4 }
/^ *(pub[^ ]* )?mod [a-z0-9_]+ [{]$/ { inner[depth] = $(NF - 1) "::" }
/^ *[}]$/ { delete inner[depth] }
/^ *#\[(tokio::)?test[](]/ { is_test = 1 }

is_test && /^ *(async )?fn / {
  is_test = 0
  name = module
  for (level = 0; level < depth; level++) name = name inner[level]
  match($0, /fn [A-Za-z0-9_]+/)
  print name substr($0, RSTART + 3, RLENGTH - 3), target
}
