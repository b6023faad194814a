package io.tensorhold.cli;

import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import picocli.AutoComplete;
import picocli.CommandLine;
import picocli.CommandLine.Command;
import picocli.CommandLine.Model.ArgSpec;
import picocli.CommandLine.Model.CommandSpec;

/** Prints the script that completes commands, options and the names of models and versions. */
@Command(
    name = "completion",
    mixinStandardHelpOptions = true,
    description = "Print the completion script of bash and zsh.",
    footer = "%nExample: source <(tensorhold completion)")
final class CompletionCommand implements Callable<Integer> {
  /**
   * Adds to picocli's script, which knows only words that never change. Names come from whoever
   * creates models: they are never expanded (`compgen -W` would run a $(command) in them), and are
   * quoted for the command line.
   */
  private static final String NAMES =
      """

      # Names of models, and after MODEL@ of its versions, as the servers have them.
      function _tensorhold_names() {
        local word=${COMP_WORDS[COMP_CWORD]} before=${COMP_WORDS[COMP_CWORD-1]} ask given=
        local files= line quoted open=
        _complete_tensorhold
        if [ -n "$files" ]; then
          type compopt &>/dev/null && compopt -o default
          return 0
        fi
        if [ -n "${ZSH_VERSION:-}" ]; then # its words have = and @ in them
          setopt localoptions bashrematch
          if [[ "$word" == --*=* ]]; then before=${word%%=*} given=${word%%=*}= word=${word#*=}; fi
          if [[ "$word" == *@* ]]; then
            before=${word%%@*} given=$given${word%%@*}@ word=@
          fi
        elif [[ "${2:-}" == @* ]]; then
          given=@ # bash replaces it with the rest of the word, as it completes names of hosts
        fi
        if [[ "${word//\\\\?/}" == *[\\"\\']* ]]; then open=yes word=${word#[\\"\\']}; fi
        IFS= read word <<<"$word" # takes out the backslashes of quoting
        if [ "$COMP_CWORD" -lt 2 ] || [[ "$word" == -* ]]; then return 0; fi
        if [ "$word" = = ]; then word=; elif [ "$before" = = ]; then before=${COMP_WORDS[COMP_CWORD-2]}; fi
        if [ "$word" = @ ]; then
          word=
          ask=(versions "$before")
        elif [ "$before" = @ ]; then
          ask=(versions "${COMP_WORDS[COMP_CWORD-2]}")
        elif [[ " OPTIONS_WITH_MODELS " == *" $before "* ]]; then
          ask=(ls "$word")
        elif [[ " COMMANDS_WITH_MODELS " == *" ${COMP_WORDS[1]} "* &&
            " OTHER_OPTIONS " != *" $before "* ]]; then
          ask=(ls "$word")
        else
          return 0
        fi
        if [[ "$COMP_LINE" =~ \\ (-s|--servers)[=\\ ]+([^\\ ]+) ]]; then
          ask+=("--servers=${BASH_REMATCH[2]}")
        fi
        while IFS= read -r line; do
          line=${line%%  *} # the first column
          if [[ "$line" == "$word"* && "$line" != [-@]* ]]; then # an option, or a file of them
            printf -v quoted %q "$line"
            # Quoting could end quotes that are open: the shell would expand the rest of the name.
            if [ -z "$open" ] || [ "$quoted" = "$line" ]; then COMPREPLY+=("$given$quoted"); fi
          fi
        done < <("${COMP_WORDS[0]}" "${ask[@]}" --timeout=5 2>/dev/null | sed 1d)
        if [ ${#COMPREPLY[@]} = 0 ] && type compopt &>/dev/null; then compopt -o default; fi
      }
      """;

  @Override
  public Integer call() {
    CommandLine all = Main.commandLine();
    List<CommandSpec> commands =
        all.getSubcommands().values().stream().map(CommandLine::getCommandSpec).toList();
    List<CommandSpec> ofModels =
        commands.stream()
            .filter(one -> one.positionalParameters().stream().anyMatch(CompletionCommand::isModel))
            .toList();
    System.out.print(withShellsFiles(AutoComplete.bash("tensorhold", all)));
    System.out.print(
        NAMES
            .replace("OPTIONS_WITH_MODELS", options(commands, CompletionCommand::isModel))
            .replace(
                "COMMANDS_WITH_MODELS",
                ofModels.stream().map(CommandSpec::name).collect(Collectors.joining(" ")))
            .replace(
                "OTHER_OPTIONS",
                options(ofModels, option -> option.arity().max() > 0 && !isModel(option))));
    return 0;
  }

  /**
   * Leaves files to the shell's own completion, which quotes their names. Picocli's script gives
   * them to `compgen -W`.
   */
  private static String withShellsFiles(String script) {
    return script
        .replaceAll("(?m)^.*\\$\\( compgen -f .*\\R", "")
        .replace("type compopt &>/dev/null && compopt -o filenames", "files=yes")
        .replace("complete -F _complete_tensorhold ", "complete -F _tensorhold_names ");
  }

  /** The first release called some of them NAME. */
  private static boolean isModel(ArgSpec argument) {
    String description = String.join(" ", argument.description());
    return argument.paramLabel().startsWith("MODEL")
        || (argument.paramLabel().equals("NAME")
            && (description.startsWith("The model") || description.startsWith("The stored model")));
  }

  private static String options(List<CommandSpec> commands, Predicate<ArgSpec> wanted) {
    return commands.stream()
        .flatMap(command -> command.options().stream())
        .filter(wanted)
        .flatMap(option -> Arrays.stream(option.names()))
        .distinct()
        .collect(Collectors.joining(" "));
  }
}
