//! The `completion` command: scripts that complete commands, flags and names in a shell.

mod names;

use clap::{Args, Command, ValueEnum};

/// Generate a completion script for a shell
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  source <(shoal completion bash)
  shoal completion zsh > ~/.zfunc/_shoal
  shoal completion fish > ~/.config/fish/completions/shoal.fish")]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for
    shell: Shell,
    /// Print the names that complete the last of these words; the scripts ask for that
    #[arg(last = true, hide = true)]
    words: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// The beginning of the function that clap generates for bash and zsh.
const FUNCTION: &str = "_shoal() {\n";

/// `COMP_WORDS` would split the address of a daemon at its colons. The `_` keeps an empty last word.
const BASH_NAMES: &str = r#"    local -a typed
    read -ra typed <<< "${COMP_LINE:0:COMP_POINT}_"
    typed[-1]=${typed[-1]%_}
    COMPREPLY=($("$1" completion bash -- "${typed[@]//[\"\']}" 2>/dev/null))
    [[ ${COMPREPLY-} == *= ]] && compopt -o nospace
    [[ ${COMPREPLY-} ]] && return 0
"#;

const ZSH_NAMES: &str = r#"    local -a names
    names=($($words[1] completion zsh -- "${(@Q)words[1,CURRENT-1]}" "$PREFIX" 2>/dev/null))
    [[ $names[1] == *= ]] && compadd -S '' -a names && return
    compadd -a names && return
"#;

const FISH_NAMES: &str = r#"function __fish_shoal_has_names
    set -l word (commandline -ct)
    set -g __fish_shoal_names (shoal completion fish -- (commandline -opc) "$word" 2>/dev/null)
    set -q __fish_shoal_names[1]
end
complete -c shoal -n __fish_shoal_has_names -f -a '$__fish_shoal_names'
"#;

impl CompletionArgs {
    /// Prints the completion script for `command`, the grammar of the program.
    pub(crate) async fn run(self, command: Command) -> anyhow::Result<()> {
        let Some((prefix, before)) = self.words.split_last() else {
            return shoal_render::output::exact_text(script(self.shell, command));
        };
        // An error message would garble the line that the user is typing.
        let names = names::complete(command, before, prefix).await;
        names
            .into_iter()
            .flatten()
            .try_for_each(shoal_render::output::line)
    }
}

fn script(shell: Shell, mut command: Command) -> String {
    let (generator, names) = match shell {
        Shell::Bash => (clap_complete::Shell::Bash, BASH_NAMES),
        Shell::Zsh => (clap_complete::Shell::Zsh, ZSH_NAMES),
        Shell::Fish => (clap_complete::Shell::Fish, FISH_NAMES),
    };
    let mut script = Vec::new();
    clap_complete::generate(generator, &mut command, "shoal", &mut script);

    let script = String::from_utf8_lossy(&script);
    match shell {
        Shell::Bash | Shell::Zsh => script.replacen(FUNCTION, &format!("{FUNCTION}{names}"), 1),
        Shell::Fish => format!("{script}{names}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_script_asks_for_names() {
        for name in ["bash", "zsh", "fish"] {
            let script = script(Shell::from_str(name, false).unwrap(), Command::new("shoal"));
            assert!(script.contains(&format!("completion {name} -- ")), "{name}");
        }
    }
}
