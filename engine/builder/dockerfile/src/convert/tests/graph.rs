//! Graphs that agree with those of BuildKit.

use super::dump::dump;
use super::*;

fn graph(text: &str) -> String {
    let targets = run(request(text, &[]), &host()).unwrap();
    dump(&targets[0].definition)
}

#[test]
fn a_small_file_becomes_a_chain_of_steps() {
    let graph = graph("FROM base\nWORKDIR /src\nCOPY a b/\nRUN echo hi\n");
    let expected = "\
#0 [1/4] FROM docker.io/library/base:latest
  docker-image://docker.io/library/base:latest
#1 [2/4] WORKDIR /src
  file #0
    0,-1->0 mkdir /src 755 parents
#2 [internal] load build context
  local://context
  local.followpaths=[\"a\"]
#3 [3/4] COPY a b/
  file #1 #2
    0,1->0 copy /a /src/b/ follow contents parents wildcard maybe
#4 [4/4] RUN echo hi
  exec #3
    args [\"/bin/sh\", \"-c\", \"echo hi\"]
    cwd /src
    bind / 0->0
result #4
";
    assert_eq!(graph, expected);
}

#[test]
fn the_classic_builder_lets_a_variable_win_over_a_proxy_argument() {
    let options = [
        ("shoal.classic", "1"),
        ("build-arg:http_proxy", "proxy"),
        ("build-arg:no_proxy", "a"),
        ("build-arg:NO_PROXY", "a"),
    ];
    let text = "FROM base\nENV no_proxy=mine\nRUN true\n";
    let targets = run(request(text, &options), &host()).unwrap();
    let graph = dump(&targets[0].definition);
    for part in ["no_proxy=mine", "NO_PROXY=a", "proxy proxy \n"] {
        assert!(graph.contains(part), "{part} is not in {graph}");
    }
}

#[test]
fn only_the_classic_builder_names_unused_arguments() {
    let options = [
        ("shoal.classic", "1"),
        ("build-arg:HTTP_PROXY", "proxy"),
        ("build-arg:USED", "1"),
        ("build-arg:TYPO", "1"),
    ];
    let warnings = |options| {
        let host = host();
        run(request("FROM base\nARG USED\n", options), &host).unwrap();
        let warnings = host.warnings.into_inner();
        Vec::from_iter(warnings.into_iter().map(|warning| warning.detail))
    };
    assert_eq!(
        warnings(&options),
        ["One or more build-args [TYPO] were not consumed"]
    );
    assert!(warnings(&options[1..]).is_empty());
}
