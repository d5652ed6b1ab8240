//! The command line `shoal`. It has docker's commands and flags, and carries them out by requests
//! to the daemon's Engine API. This crate imports neither the engine nor the manager.
//!
//! Where to begin:
//! - `grammar.rs` lists the commands. A command is a clap struct with a `run` method, in the file
//!   named after the command: `shoal volume` is `commands/volume.rs`.
//! - `commands/service/create.rs` is a typical command: it declares the flags, builds the body of the
//!   request in a pure function, sends the request and prints the result.
//! - `commands/stack/send.rs` sends the image of a deployer, which `engine/image/src/store/sent.rs` takes.
//! - `parse/` holds shared flags and the parsers of their values. `parse/host.rs` selects the daemon.
//! - Three crates beside this one do the rest: `client` speaks HTTP with the daemon, `render` prints,
//!   and `fleet` works on machines through ssh.
//! - clap prints the doc comments of the structs and their fields as the text of `--help`.
//!
//! ## Design notes
//! - Pure functions build the bodies of requests, so that tests compare them with golden JSON.
//! - Commands decode responses into the types of `shoal_api_types`. Absent and `null` members read
//!   as empty, so a command works with older and newer daemons, and with dockerd. Unknown members
//!   survive, because `inspect` prints the JSON itself and an update goes through a `Document`.
//! - The commands for containers and images read JSON by path (`shoal_cli_client::look`). New commands must not.
//! - Exit codes are docker's: 125 for a usage error, 1 for an unknown command.
//! - No command repeats a write. A command that changes one machine uses only the first manager of its context
//!   (`parse/scope.rs`).

#[cfg(test)]
mod columns;
mod commands;
mod grammar;
mod parse;
#[cfg(test)]
mod testing;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command, CommandFactory as _, FromArgMatches as _};
use futures::future::LocalBoxFuture;
use shoal_cli_client::ssh::session;
use shoal_render::exit::Exit;
use shoal_render::output;

pub use commands::dashboard::pass_on;
pub use commands::doctor::ExamineMachine;
pub use commands::swarm::import::create_image;
use grammar::Cli;
use parse::flags;
pub use shoal_fleet::release::Own;

/// Exit code of a usage error. Docker uses the same code.
const USAGE: i32 = 125;

/// The grammar of the program: the commands of this crate and the commands that the binary adds.
#[derive(Debug, Clone, Copy)]
pub struct Grammar {
    extend: fn(Command) -> Command,
    /// `None` if the program contains no daemon.
    examine: Option<ExamineMachine>,
    own: Own,
}

impl Default for Grammar {
    /// Returns the grammar with the commands of this crate alone.
    fn default() -> Self {
        Self::with(std::convert::identity)
    }
}

impl Grammar {
    /// Returns the grammar with the subcommands that `extend` adds to the top-level command.
    pub fn with(extend: fn(Command) -> Command) -> Self {
        Self {
            extend,
            examine: None,
            own: Own::Unknown,
        }
    }

    /// Lets `doctor` examine this machine when its daemon does not answer.
    pub fn examining(mut self, examine: ExamineMachine) -> Self {
        self.examine = Some(examine);
        self
    }

    /// Names the release that `machine add` and `swarm upgrade` install by default.
    pub fn of_release(mut self, own: Own) -> Self {
        self.own = own;
        self
    }

    /// Returns the top-level command, from which completions and manual pages are generated.
    pub fn command(self) -> Command {
        let command = Cli::command();
        // clap replaces the description by that of the added subcommands.
        let about = command.get_about().cloned().unwrap_or_default();
        (self.extend)(command).about(about)
    }

    /// Returns the top-level command, from which `--help` is generated.
    pub fn command_for_help(self) -> Command {
        grammar::with_overview(flags::for_help(self.command()))
    }

    /// Parses the arguments of the program. If they are invalid or request help, prints the message
    /// and returns the exit code as the error. Does not return if they ask the process to become `ssh`.
    pub fn parse(self, arguments: &[OsString]) -> Result<ArgMatches, i32> {
        if let [_, verb, rest @ ..] = arguments
            && verb == session::VERB
        {
            let (message, code) = session::become_ssh(rest);
            output::note(message);
            return Err(code);
        }

        let asked = help_asked(arguments);
        let arguments = asked.as_deref().unwrap_or(arguments);
        let error = match flags::adapt(self.command()).try_get_matches_from(arguments) {
            Ok(matches) => return Ok(matches),
            Err(error) => error,
        };

        // The command that parses the arguments would show switches such as `--rm` with a value in
        // the help. So the help is printed from another command, which shows them without a value.
        let error = match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => self
                .command_for_help()
                .try_get_matches_from(arguments)
                .err()
                .unwrap_or(error),
            _ => error,
        };

        Err(print(&error))
    }

    /// Runs a command of this crate and returns the exit code of the process.
    /// The box has the commands compiled in this crate, and not again in each program.
    pub fn run(self, matches: &ArgMatches) -> LocalBoxFuture<'_, i32> {
        let scope = parse::scope::of(matches);
        Box::pin(async move {
            match Cli::from_arg_matches(matches) {
                Ok(cli) => exit_code(cli.run(self, scope).await),
                Err(error) => print(&error),
            }
        })
    }
}

/// Runs a command on the runtime that `builder` describes, and returns its exit code.
pub fn block_on(mut builder: tokio::runtime::Builder, command: impl Future<Output = i32>) -> i32 {
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            output::note(format!("shoal: cannot start: {error}"));
            return 1;
        }
    };
    let code = runtime.block_on(command);
    // Shut the runtime down without waiting for its threads, because one of them may still block in
    // a read of standard input.
    runtime.shutdown_background();
    code
}

/// Prints an error or a help text of the parser, and returns the exit code.
pub fn print(error: &clap::Error) -> i32 {
    // Ignore errors, because printing fails only if standard error is closed, and then no message
    // can reach the user.
    let _ = error.print();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => 0,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::InvalidSubcommand
        | ErrorKind::MissingRequiredArgument => 1,
        _ => USAGE,
    }
}

/// Prints the error of a command, and returns the exit code of the process.
pub fn exit_code(result: anyhow::Result<()>) -> i32 {
    let Err(error) = result else { return 0 };
    if let Some(exit) = error.downcast_ref::<Exit>() {
        if let Some(message) = &exit.message {
            output::note(message);
        }
        return exit.code;
    }

    let is_broken_pipe = |cause: &(dyn std::error::Error + 'static)| {
        cause
            .downcast_ref::<std::io::Error>()
            .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
    };

    // A broken pipe is not reported, because programs such as `head` stop reading early.
    if !error.chain().any(is_broken_pipe) {
        output::note(format!("{error:#}"));
    }

    1
}

/// Turns `shoal help service create` into `shoal service create --help`, as docker does.
fn help_asked(arguments: &[OsString]) -> Option<Vec<OsString>> {
    match arguments {
        [program, help, command @ ..] if help == "help" => {
            let program = std::slice::from_ref(program);
            Some([program, command, &[OsString::from("--help")]].concat())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[OsString]) -> Result<Cli, i32> {
        let matches = Grammar::default().parse(arguments)?;
        Cli::from_arg_matches(&matches).map_err(|error| print(&error))
    }

    fn words(text: &str) -> Vec<OsString> {
        std::iter::once("shoal")
            .chain(text.split(' '))
            .map(OsString::from)
            .collect()
    }

    #[test]
    fn the_grammar_is_sound() {
        flags::adapt(Cli::command()).debug_assert();
        Grammar::default().command_for_help().debug_assert();
    }

    #[test]
    fn what_people_type_for_docker_is_understood() {
        let commands = [
            "run --rm -it busybox sh -c id",
            "run -d --name web -p 8080:80 -v data:/data -e A=1 --restart=always --memory-swap -1 nginx",
            "run -h box --sig-proxy=false --detach=false busybox",
            "-H unix:///x.sock ps -aq --filter status=exited",
            "-H tcp://x:2376 --tlsverify --tlscacert ca.pem --tlscert c.pem --tlskey k.pem ps",
            "--tls --tlsverify=false ps",
            "-c prod ps",
            "--context prod system dial-stdio",
            "context create prod --docker host=ssh://me@server,skip-tls-verify=true",
            "images --tree",
            "service create --detach=true --name web --replicas=3 --publish published=80,target=80 nginx",
            "service update --env-add A=1 --tty=false web",
            "service scale web=3 db=2",
            "service logs -f --tail 10 web",
            "stack deploy -c a.yaml,b.yaml -c - --detach=false --resolve-image never --prune shop",
            "stack rm --detach=false shop blog",
            "swarm init --advertise-addr eth0 --task-history-limit 1",
            "swarm join --token T 10.0.0.1:2377",
            "swarm join-token -q worker",
            "swarm join-token create --ttl 1h --uses 1 --label zone=a worker",
            "swarm ca --rotate -d --ca-cert root.pem --ca-key key.pem",
            "node update --availability drain n1",
            "exec -it web sh -c ls",
            "container ls -a",
            "image ls -q",
            "images --no-trunc",
            "rmi a b",
            "network create -d overlay --attachable n",
            "volume create data",
            "secret create s -",
            "logs --since 5m -ft web",
            "stop -t 0 web",
            "inspect --type service web",
            "completion bash",
            "cp -aL web:/etc/hosts .",
            "cp - web:/tmp",
            "commit -p=false -a me -m why -c USER=x web web:2",
            "diff web",
            "export -o web.tar web",
            "system prune -af --volumes --filter label=a",
            "system df -v",
            "image prune -a",
            "volume prune -af",
            "stop --timeout 3 web",
            "restart --time 3 web",
            "run --pull missing -q busybox",
            "pull --all-tags busybox",
            "pull -q --platform linux/arm64 --disable-content-trust=false busybox:1",
            "image pull busybox",
            "push -aq reg.test/app",
            "image push --platform linux/amd64 reg.test/app:1",
            "create --pull always busybox",
            "login -u me -p secret reg.test",
            "--config /tmp/x login --username me --password-stdin",
            "logout",
            "manifest inspect -v busybox",
            "build -t web .",
            "compose -f a.yaml -f b.yaml -p shop --parallel -1 up -dV --build --scale web=3 web",
            "compose down -v --rmi local --remove-orphans -t 0",
            "compose rm -fsv web",
        ];
        for text in commands {
            assert!(parse(&words(text)).is_ok(), "{text}");
        }
    }

    #[test]
    fn added_commands_keep_the_description_of_the_program() {
        let grammar = Grammar::with(|command| command.about("More commands"));
        let about = grammar.command().get_about().map(ToString::to_string);
        assert!(about.is_some_and(|about| about.starts_with("A container platform")));
    }

    #[test]
    fn help_is_a_word_as_well() {
        for text in [
            "help",
            "help service",
            "help service create",
            "service create --help",
        ] {
            assert_eq!(parse(&words(text)).err(), Some(0), "{text}");
        }
        assert_eq!(parse(&words("help nonsense")).err(), Some(1));
    }

    #[test]
    fn what_is_wrong_has_dockers_exit_code() {
        assert_eq!(parse(&words("run --nonsense busybox")).err(), Some(125));
        assert_eq!(parse(&words("run -m 12x busybox")).err(), Some(125));
        assert_eq!(parse(&words("nonsense")).err(), Some(1));
        assert_eq!(parse(&words("service create")).err(), Some(1));
    }

    #[test]
    fn every_command_has_a_purpose_and_an_example() {
        fn check(path: &str, command: &clap::Command) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no purpose");
            let example = command
                .get_after_help()
                .is_some_and(|help| help.to_string().contains("Example"));
            assert!(
                example || command.has_subcommands() || command.get_name() == "help",
                "{path} has no example"
            );
            command
                .get_subcommands()
                .for_each(|child| check(&path, child));
        }
        Cli::command()
            .get_subcommands()
            .for_each(|child| check("shoal", child));
    }
}
